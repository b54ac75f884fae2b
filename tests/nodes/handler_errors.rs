//! Tests of the errors of handlers, in every form of actor.

use tellwire::node::{Fallible, TryActor};
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;

use crate::common::{LONG, Net};

tellwire::protocol! { Halving, trait HalvingActor { halve: u64 => u64 } }

struct Halver;

impl HalvingActor for Halver {
    async fn halve(&mut self, number: u64, _: &mut Context) -> Result<u64, BoxError> {
        halve(number)
    }
}

impl TryActor<u64> for Halver {
    type Error = BoxError;

    async fn try_receive(&mut self, number: u64, cx: &mut Context) -> Result<(), BoxError> {
        answer(number, cx).await
    }
}

#[tokio::test(start_paused = true)]
async fn error_fails_an_ask_with_its_text_and_the_actor_continues() {
    let (ada, bob) = Net::Mem(InProcessNetwork::new()).pair().await;
    let stateful = async |(): &mut (), number: u64, cx: &mut Context| answer(number, cx).await;
    ada.spawn("/user/closure", answer).unwrap();
    ada.spawn_with("/user/stateful", (), stateful).unwrap();
    ada.spawn::<u64, _>("/user/struct", Fallible(Halver)).unwrap();
    ada.serve(Halving, "/user/protocol", || Halver).spawn().unwrap();
    for form in ["closure", "stateful", "struct", "protocol"] {
        let actor = bob.resolve(ada.path(format!("/user/{form}"))).unwrap();
        actor.tell(&1_u64).unwrap();
        let failed = actor.ask::<u64, u64>(&3, LONG).await;
        assert_eq!(failed, Err(AskError::ActorFailed("3 is odd".into())), "{form}");
        assert_eq!(actor.ask(&4_u64, LONG).await, Ok(2_u64), "{form}");
    }
}

async fn answer(number: u64, cx: &mut Context) -> Result<(), BoxError> {
    Ok(cx.reply(&halve(number)?)?)
}

fn halve(number: u64) -> Result<u64, BoxError> {
    if number % 2 == 1 { Err(format!("{number} is odd").into()) } else { Ok(number / 2) }
}
