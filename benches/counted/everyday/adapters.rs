//! Tells to the actors of kameo and ractor, from another node and with the framework alone.

use kameo::actor::Spawn;
use ractor::ActorProcessingErr;
use tellwire::adapter::{self, ractor::Received};

use crate::bench::{Bench, Case, Outcome, arrive};
use crate::messages::{Text, text};
use crate::nodes::{Pair, cluster};
use crate::tells::sends;

pub const CASES: &[Case] = &[
    ("tell_kameo", |bench| to_kameo(bench, 10_000, 100)),
    ("tell_kameo_32k", |bench| to_kameo(bench, 200, 32_000)),
    ("baseline_kameo", kameo_alone),
    ("tell_ractor", |bench| to_ractor(bench, 10_000, 100)),
    ("tell_ractor_32k", |bench| to_ractor(bench, 200, 32_000)),
    ("baseline_ractor", ractor_alone),
];

/// A kameo actor that expects texts of one size.
struct Kameo(usize);

impl kameo::Actor for Kameo {
    type Args = Self;
    type Error = kameo::error::Infallible;

    async fn on_start(actor: Self, _: kameo::actor::ActorRef<Self>) -> Result<Self, Self::Error> {
        Ok(actor)
    }
}

impl kameo::message::Message<Text> for Kameo {
    type Reply = ();

    async fn handle(&mut self, text: Text, _: &mut kameo::message::Context<Self, ()>) {
        assert_eq!(text.data.len(), self.0);
        arrive();
    }
}

/// A ractor actor that expects texts of one size.
struct Ractor(usize);

enum Letter {
    Local(Text),
    Remote(Received<Text>),
}

impl ractor::Actor for Ractor {
    type Msg = Letter;
    type State = ();
    type Arguments = ();

    async fn pre_start(
        &self,
        _: ractor::ActorRef<Letter>,
        (): (),
    ) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ractor::ActorRef<Letter>,
        letter: Letter,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        let size = match letter {
            Letter::Local(text) => text.data.len(),
            Letter::Remote(text) => text.data.len(),
        };
        assert_eq!(size, self.0);
        arrive();
        Ok(())
    }
}

fn to_kameo(bench: &Bench, count: u64, size: usize) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let actor = Kameo::spawn(Kameo(size));
    let path = adapter::kameo(&actor).accept::<Text>().register(&host, "/user/kameo")?;
    sends(bench, count, &caller.resolve(path)?, &text(size))
}

fn kameo_alone(bench: &Bench) -> Outcome {
    let actor = Kameo::spawn(Kameo(100));
    let message = text(100);
    bench.flow(10_000, async |_| {
        Ok(actor.tell(message.clone()).send().await.map_err(|_| "the actor has stopped")?)
    })
}

fn to_ractor(bench: &Bench, count: u64, size: usize) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let (actor, _) = bench.block_on(ractor::Actor::spawn(None, Ractor(size), ()))?;
    let path = adapter::ractor(&actor).accept(Letter::Remote).register(&host, "/user/ractor")?;
    sends(bench, count, &caller.resolve(path)?, &text(size))
}

fn ractor_alone(bench: &Bench) -> Outcome {
    let (actor, _) = bench.block_on(ractor::Actor::spawn(None, Ractor(100), ()))?;
    let message = text(100);
    bench.flow(10_000, async |_| {
        Ok(actor
            .send_message(Letter::Local(message.clone()))
            .map_err(|_| "the actor has stopped")?)
    })
}
