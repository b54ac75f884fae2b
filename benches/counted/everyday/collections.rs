//! The collection of a persistent entity, with rows of 200 bytes in a file.

use serde::{Deserialize, Serialize};
use tellwire::entity::{Collection, Span};
use tellwire::prelude::*;

use crate::bench::{Bench, Case, Outcome, WAIT};
use crate::nodes::{Pair, cluster};

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    ("rows_append_alone", |bench| requests(bench, 100, 100, APPEND)),
    ("rows_append_among_5k_alone", |bench| requests(bench, 100, 5_000, APPEND)),
    ("rows_get_alone", |bench| requests(bench, 300, 100, Request::Get)),
    ("rows_get_among_5k_alone", |bench| requests(bench, 300, 5_000, Request::Get)),
    ("rows_page_alone", |bench| requests(bench, 100, 100, Request::Page)),
    ("rows_page_among_5k_alone", |bench| requests(bench, 100, 5_000, Request::Page)),
];

const LINES: Collection<u64, String> = Collection::new("lines");
const LINE_BYTES: usize = 200;
const APPEND: Request = Request::Append { lines: 1 };

#[derive(Serialize, Deserialize)]
pub enum Request {
    Append {
        lines: u64,
    },
    /// Reads the line in the middle.
    Get,
    /// Reads the last 50 lines.
    Page,
}

remote_messages! { pub table CHATS, codec = Bincode; "b.v1.Request" => Request }

/// An entity whose state and reply are the number of its lines.
struct Chat;

impl PersistentEntity for Chat {
    const KIND: &'static str = "chat";
    type State = u64;
    type Message = Request;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(
        &mut self,
        count: &mut u64,
        request: Request,
        cx: &mut Context,
    ) -> Outcome<u64> {
        match request {
            Request::Append { lines } => {
                for _ in 0..lines {
                    cx.rows(LINES).put(*count, &"x".repeat(LINE_BYTES))?;
                    *count += 1;
                }
            }
            Request::Get => {
                let line = cx.rows(LINES).get(*count / 2).await?;
                assert_eq!(line.map(|line| line.len()), Some(LINE_BYTES));
            }
            Request::Page => {
                let page = cx.rows(LINES).list(Span::all().reverse().limit(50)).await?;
                assert_eq!(page.entries.len(), 50);
            }
        }
        Ok(*count)
    }
}

fn requests(bench: &Bench, count: u64, rows: u64, request: Request) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    host.entities_of(|_| Chat).persist_in(&bench.store()?).collection(LINES).start()?;
    let chat = caller.entity_of::<Chat>("ada");
    while bench.block_on(chat.ask(&Request::Append { lines: 100 }, WAIT))? < rows {}
    bench.calls(count, async |_| {
        assert!(chat.ask(&request, WAIT).await? >= rows);
        Ok(())
    })
}
