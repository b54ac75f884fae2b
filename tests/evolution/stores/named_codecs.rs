//! States in the codecs that name their fields, and that therefore have no layouts.

/// Defines the builds and the tests for a codec.
macro_rules! tests {
    ($module:ident, $codec:ty) => {
        mod $module {
            use tellwire::diagnostic::Code;

            use crate::stores::builds::{Build, build, order, order_with, with};
            use crate::stores::fixtures::problem;
            use crate::stores::host::{Command, Host, assert_refused, run, stored, verify};

            build!(New, new, $codec, {},
                { id: u32, points: u32, note: String, line: Line },
                { count: u32, tax: u32, discount: u32, status: Status },
                { Open, Refunded });
            build!(Old, old, $codec, {},
                { id: u32, note: String, line: Line },
                { count: u32, discount: u32, status: Status },
                { Open, Refunded });
            build!(Evolving, evolving, $codec, { ignore("points") },
                { id: u32, note: String, line: Line },
                { count: u32, discount: u32, status: Status },
                { Open, Refunded });
            build!(Ignoring, ignoring, $codec, { ignore("points", "line.tax") },
                { id: u32, note: String, line: Line },
                { count: u32, discount: u32, status: Status },
                { Open, Refunded });
            build!(Computing, computing, $codec, { evolve },
                { id: u32, note: String, line: Line, #[serde(skip_deserializing)] total: u32 },
                { count: u32, discount: u32, status: Status },
                { Open, Refunded });

            #[tokio::test(start_paused = true)]
            async fn unknown_fields_are_reported_without_evolve() {
                let store = stored::<New>(&new_order()).await;
                let report = verify::<Old>(&store).await;
                assert!(report.is_ok(), "{report}");
                assert_eq!(Vec::from_iter(&report.types[0].dropped_fields), ["line.tax", "points"]);

                let old = Host::start::<Old>(&store).await;
                assert_eq!(old.ask(Command::Get).await, Ok(order()));
                let problem = problem(&old.node, Code::MessageFieldsDropped).await.unwrap();
                let detail = problem.detail.unwrap();
                assert!(detail.contains("line.tax") && detail.contains("points"), "{detail}");
            }

            #[tokio::test(start_paused = true)]
            async fn unknown_field_is_refused_with_evolve() {
                let store = stored::<New>(&new_order()).await;
                assert_eq!(verify::<Evolving>(&store).await.failed(), 1);
                assert_refused(run::<Evolving>(&store, Command::Increment).await, "line.tax");
                assert_eq!(run::<New>(&store, Command::Get).await, Ok(new_order()));
            }

            #[tokio::test(start_paused = true)]
            async fn ignored_fields_are_neither_refused_nor_reported() {
                let store = stored::<New>(&new_order()).await;
                assert_eq!(load_without_remarks::<Ignoring>(&store).await, order());
            }

            #[tokio::test(start_paused = true)]
            async fn field_that_is_only_serialized_is_not_unknown() {
                let state = order_with("total", 0);
                let store = stored::<Computing>(&state).await;
                assert_eq!(load_without_remarks::<Computing>(&store).await, state);
            }

            fn new_order() -> serde_json::Value {
                with(order_with("points", 70), "line.tax", 9)
            }

            async fn load_without_remarks<S: Build>(store: &tellwire::Store) -> serde_json::Value {
                let report = verify::<S>(store).await;
                assert!(report.is_ok() && report.types[0].dropped_fields.is_empty(), "{report}");
                let host = Host::start::<S>(store).await;
                let state = host.ask(Command::Get).await.unwrap();
                assert_eq!(problem(&host.node, Code::MessageFieldsDropped).await, None);
                state
            }
        }
    };
}

tests!(json, tellwire_json::Json);
tests!(message_pack, tellwire_messagepack::MessagePack);
tests!(cbor, tellwire_cbor::Cbor);
