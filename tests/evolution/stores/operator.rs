//! States that an operator reads and replaces while their type changes.

use serde_json::Value;
use tellwire::admin::{Admin, AdminError, StateReport, StateText};
use tellwire::codec::Bincode;

use super::builds::{AddedField, AddedNestedField, Base, Build, build, order, order_with, with};
use super::fixtures::eventually;
use super::host::{Command, Host, KEY, KIND, run, stored};

build!(Swapped, swapped, Bincode, { schema = 1 },
    { id: u32, note: String, line: Line },
    { discount: u32, count: u32, status: Status },
    { Open, Paid, Refunded });

build!(Incompatible, incompatible, Bincode, { schema = 2 },
    { id: u32, note: String, line: Line },
    { discount: u32, count: u32, status: Status },
    { Open, Paid, Refunded });

fn admin(host: &Host) -> Admin {
    Admin::new(&host.node, &host.node.address()).unwrap()
}

async fn show(host: &Host) -> StateReport {
    eventually(async || admin(host).state(KIND, KEY).await.ok()).await
}

async fn replace(host: &Host, state: StateText) -> Result<bool, AdminError> {
    admin(host).replace_state(KIND, KEY, show(host).await.version, state).await
}

#[tokio::test(start_paused = true)]
async fn hex_of_an_unconverted_state_is_not_read_in_the_hosts_layout() {
    let host = Host::start::<Incompatible>(&stored::<Base>(&order()).await).await;
    let edited = StateText::Hex("090467696674020302".to_owned());
    for digits in [show(&host).await.state.unwrap(), edited] {
        let refused = replace(&host, digits).await;
        assert!(matches!(refused, Err(AdminError::Refused { .. })), "{refused:?}");
    }
    // These bytes mean the same in both layouts.
    assert!(replace(&host, StateText::Hex("0100050502".to_owned())).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn hex_from_the_previous_build_is_not_read_in_the_hosts_layout() {
    let store = stored::<Base>(&order()).await;
    let old = Host::start::<Base>(&store).await;
    let earlier = show(&old).await;
    old.stop().await;
    let new = Host::start::<Swapped>(&store).await;
    let refused = replace(&new, earlier.state.unwrap()).await;
    assert!(matches!(refused, Err(AdminError::Refused { .. })), "{refused:?}");
    assert!(replace(&new, show(&new).await.state.unwrap()).await.unwrap());
    assert_eq!(new.ask(Command::Get).await, Ok(order()));
}

#[tokio::test(start_paused = true)]
async fn hex_with_its_format_is_converted() {
    let store = stored::<Base>(&order()).await;
    let old = Host::start::<Base>(&store).await;
    let earlier = show(&old).await;
    old.stop().await;
    let Some(StateText::Hex(digits)) = earlier.state else { panic!("{earlier:?}") };
    let new = Host::start::<Swapped>(&store).await;
    new.ask(Command::Increment).await.unwrap();
    let state = StateText::Labeled { format: earlier.hex_format, digits };
    assert!(replace(&new, state).await.unwrap());
    assert_eq!(new.ask(Command::Get).await, Ok(order()));
}

#[tokio::test(start_paused = true)]
async fn unconverted_state_is_shown_and_repaired_by_name() {
    let host = Host::start::<Incompatible>(&stored::<Base>(&order()).await).await;
    let shown = show(&host).await;
    assert!(shown.error.is_some() && shown.accepts_fields, "{shown:?}");
    assert!(replace(&host, StateText::Json(shown.fields.unwrap())).await.unwrap());
    assert_eq!(host.ask(Command::Get).await, Ok(order()));
}

#[tokio::test(start_paused = true)]
async fn fields_of_a_newer_build_are_shown_and_survive_an_edit() {
    async fn edit<New: Build>(path: &str) {
        let state = order_with(path, 70);
        let store = stored::<New>(&state).await;
        let old = Host::start::<Base>(&store).await;
        assert_eq!(show(&old).await.fields.unwrap().parse::<Value>().unwrap(), state);
        let refused = replace(&old, StateText::Json(order().to_string())).await;
        assert!(matches!(refused, Err(AdminError::Refused { .. })), "{refused:?}");
        let edited = with(state, "id", 8);
        assert!(replace(&old, StateText::Json(edited.to_string())).await.unwrap());
        old.stop().await;
        assert_eq!(run::<New>(&store, Command::Get).await, Ok(edited));
    }
    edit::<AddedField>("points").await;
    edit::<AddedNestedField>("line.tax").await;
}
