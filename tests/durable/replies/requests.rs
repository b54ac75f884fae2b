//! Requests between entities.

use tellwire::entity::MessageOrigin;
use tokio::time::sleep;

use super::account::Step::{
    Add, Fail, Finished, Forget, Gate, Note, Padding, Refuse, Request, Sleep, Start,
};
use super::account::{ERROR, Refusal};
use super::bank::{Bank, Options, SECOND, Site};

on_stores!(request_ends_with_a_reply_a_refusal_or_gave_up: simulated, file, postgres);
async fn request_ends_with_a_reply_a_refusal_or_gave_up(site: Site) {
    let bank = Bank::single(site, Options::default()).await;
    for (sender, last) in [("replied", Note), ("refused", Refuse), ("failed", Fail)] {
        bank.run(sender, &[Request("bob".into(), vec![Add(5), last], vec![])]).await;
    }
    assert_eq!(bank.outcomes("replied", 1).await, [Ok(Some(5))]);
    assert_eq!(bank.outcomes("refused", 1).await, [Ok(None)]);
    let gave_up = bank.outcomes("failed", 1).await.remove(0).unwrap_err();
    assert_eq!((gave_up.attempts, &*gave_up.error, gave_up.is_cancelled), (3, ERROR, false));
    assert_eq!(bank.settled("bob").await.balance, 5);
    assert_eq!(bank.once("replied", "id", &[Finished]).await, Ok(Err(Refusal::NoOutcome)));
}

on_stores!(forgotten_sender_receives_its_outcomes: simulated, postgres);
async fn forgotten_sender_receives_its_outcomes(site: Site) {
    let bank = Bank::single(site, Options::default()).await;
    let to_itself = Request("ada".into(), vec![Forget], vec![]);
    bank.run("ada", &[Add(1), Request("bob".into(), vec![Gate], vec![]), to_itself]).await;
    assert_eq!(bank.outcomes("ada", 1).await, [Ok(Some(1))]);
    bank.probe.open_gate();
    assert_eq!(bank.outcomes("ada", 2).await[1], Ok(Some(0)));
    assert_eq!(bank.settled("ada").await.balance, 0);
}

on_stores!(oversized_request_is_refused: simulated);
async fn oversized_request_is_refused(site: Site) {
    let bank = Bank::single(site, Options::default()).await;
    let half = || Padding("x".repeat(1 << 19));
    let request = Request("bob".into(), vec![half()], vec![half()]);
    for (id, step) in [("request", request), ("task", Start(vec![half(), half()]))] {
        assert_eq!(bank.once("ada", id, &[step]).await, Ok(Err(Refusal::TooLarge)));
    }
}

on_stores!(discarding_a_parked_request_posts_gave_up: postgres);
async fn discarding_a_parked_request_posts_gave_up(site: Site) {
    let bank =
        Bank::single(site, Options { retry_delay: 3_600 * SECOND, ..Options::default() }).await;
    bank.run("ada", &[Request("bob".into(), vec![Fail], vec![])]).await;
    // No host parks a request, but a store may hold a parked one.
    bank.site.sql(&format!("UPDATE tellwire.pending SET due = {}", i64::MAX));
    let parked = bank.kinds[0].parked().await.unwrap().remove(0);
    assert_eq!(parked.origin, MessageOrigin::Request);
    bank.kinds[0].discard(parked.id).await.unwrap();
    assert!(bank.kinds[0].discard(parked.id).await.is_err());
    assert!(bank.outcomes("ada", 1).await[0].is_err());
}

on_stores!(transfers_in_both_directions_conserve_money: simulated, postgres);
/// Guarantee: single-outcome.
async fn transfers_in_both_directions_conserve_money(site: Site) {
    const KEYS: [&str; 4] = ["ada", "bob", "cy", "eve"];
    let mut bank = Bank::cluster(site, Options::default()).await;
    let mut expected = [0; 4];
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..3 {
        for from in 0..4 {
            let mut steps = Vec::new();
            for to in 0..4 {
                let amount = random.i64(1..100);
                let last = random.choice([Note, Note, Refuse, Fail]).unwrap();
                if matches!(last, Note) {
                    expected[from] -= amount;
                    expected[to] += amount;
                }
                let credit = vec![Add(amount), Sleep(SECOND / 20), last];
                steps.extend([Add(-amount), Request(KEYS[to].into(), credit, vec![Add(amount)])]);
            }
            bank.run(KEYS[from], &steps).await;
        }
        let host = bank.owner("ada").await;
        match round {
            0 => bank.crash(&host).await,
            1 => bank.restart(&host).await,
            _ => {
                bank.site.begin_outage();
                sleep(SECOND).await;
                bank.site.end_outage();
            }
        }
    }
    for key in KEYS {
        bank.outcomes(key, 12).await;
    }
    for (key, balance) in KEYS.into_iter().zip(expected) {
        assert_eq!(bank.settled(key).await.balance, balance, "{key}");
    }
}
