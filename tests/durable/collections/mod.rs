//! Collections: the rows that belong to an entity.

mod faults;
mod id_types;
mod limits;
mod model;
mod stored;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::{Collection, Entities, EntitiesBuilder, Span, TypedEntityRef};
use tellwire::node::Actor;
use tellwire::prelude::*;

use crate::fixtures::{Backend, WAIT, single_node};

const LINES: Collection<u64, String> = Collection::new("lines");
const NAMES: Collection<String, u64> = Collection::new("names");

/// One call of a handler. Only `Count` changes the state.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Step {
    Put(u64, String),
    /// Puts lines of this size.
    Fill {
        ids: std::ops::Range<u64>,
        size: usize,
    },
    Remove(u64),
    Clear,
    Get(u64),
    /// Like `Get`, but ignores an error.
    TryGet(u64),
    /// Reads all pages of a range.
    List {
        ids: std::ops::Range<u64>,
        is_reversed: bool,
        limit: usize,
    },
    Name(String),
    Count,
    /// Posts steps to the entity itself.
    Post(Vec<Step>),
    Fail,
    Refuse,
    Panic,
    Forget,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Steps(Vec<Step>);

/// The rows that the steps have read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Seen(Vec<(u64, String)>);

tellwire::remote_messages! {
    table COLLECTIONS, codec = Bincode;
    "collections.v1.Steps" => Steps,
    "collections.v1.Seen" => Seen,
}

#[derive(Debug, thiserror::Error)]
#[error("refused")]
struct Refused;

struct Notebook;

impl PersistentEntity for Notebook {
    const KIND: &'static str = "notebook";
    type State = u64;
    type Message = Steps;
    type Reply = Result<Seen, String>;
    type Error = BoxError;

    async fn handle(
        &mut self,
        count: &mut u64,
        Steps(steps): Steps,
        cx: &mut Context,
    ) -> Result<Self::Reply, BoxError> {
        let mut seen = Vec::new();
        for step in steps {
            let mut lines = cx.rows(LINES);
            match step {
                Step::Put(id, text) => lines.put(id, &text)?,
                Step::Fill { mut ids, size } => {
                    ids.try_for_each(|id| lines.put(id, &"x".repeat(size)))?;
                }
                Step::Remove(id) => lines.remove(id)?,
                Step::Clear => lines.clear().await?,
                Step::Get(id) => seen.extend(lines.get(id).await?.map(|text| (id, text))),
                Step::TryGet(id) => {
                    seen.extend(lines.get(id).await.ok().flatten().map(|text| (id, text)));
                }
                Step::List { ids, is_reversed, limit } => {
                    let span = Span::range(ids).limit(limit);
                    seen.extend(list(cx, if is_reversed { span.reverse() } else { span }).await?);
                }
                Step::Name(name) => cx.rows(NAMES).put(&name, count)?,
                Step::Count => *count += 1,
                Step::Post(steps) => cx.post(&cx.entity_of::<Self>(KEY), &Steps(steps))?,
                Step::Fail => return Err("failed".into()),
                Step::Refuse => return Err(Refused.into()),
                Step::Panic => std::panic::resume_unwind(Box::new("planned")),
                Step::Forget => cx.forget(count),
            }
        }
        Ok(Ok(Seen(seen)))
    }

    fn refusal(error: BoxError) -> Result<Self::Reply, BoxError> {
        Ok(Err(error.downcast::<Refused>()?.to_string()))
    }
}

/// Reads all pages. Long lines are shortened.
async fn list(cx: &mut Context, mut span: Span<u64>) -> Result<Vec<(u64, String)>, BoxError> {
    let mut rows = Vec::new();
    loop {
        let page = cx.rows(LINES).list(span.clone()).await?;
        for row in page.entries {
            rows.push((row.id, row.value?.chars().take(20).collect()));
        }
        let Some(next) = page.next else { return Ok(rows) };
        span = span.after(next);
    }
}

/// A node that hosts notebooks.
struct Host {
    node: Node,
    entities: Entities,
}

impl Host {
    async fn start(backend: &Backend) -> Self {
        Self::on(single_node().await, &backend.open().await)
    }

    fn on(node: Node, store: &Store) -> Self {
        Self { entities: notebooks(&node, store).start().unwrap(), node }
    }

    fn notebook(&self) -> TypedEntityRef<Notebook> {
        self.node.entity_of(KEY)
    }

    async fn try_run(&self, steps: &[Step]) -> Result<Vec<(u64, String)>, BoxError> {
        Ok(self.notebook().ask(&Steps(steps.to_vec()), WAIT).await??.0)
    }

    async fn run(&self, steps: &[Step]) -> Vec<(u64, String)> {
        self.try_run(steps).await.unwrap()
    }

    /// Reads all committed lines without a turn.
    async fn lines(&self) -> BTreeMap<u64, String> {
        let mut lines = BTreeMap::new();
        let mut span = Span::all().limit(1_000);
        loop {
            let page = self.notebook().read_rows(LINES, span.clone(), WAIT).await.unwrap();
            lines.extend(page.entries.into_iter().map(|row| (row.id, row.value.unwrap())));
            let Some(next) = page.next else { return lines };
            span = span.after(next);
        }
    }

    async fn stop(self) {
        self.node.shutdown(WAIT).await;
    }
}

fn notebooks(node: &Node, store: &Store) -> EntitiesBuilder<Steps, impl Actor<Steps> + use<>> {
    let builder = node.entities_of(|_| Notebook).shards(16).persist_in(store);
    builder.collection(LINES).collection(NAMES).readable()
}

fn put(id: u64, text: &str) -> Step {
    Step::Put(id, text.to_owned())
}

fn rows<const N: usize, C: FromIterator<(u64, String)>>(rows: [(u64, &str); N]) -> C {
    rows.into_iter().map(|(id, text)| (id, text.to_owned())).collect()
}

const ALL: Step = Step::List { ids: 0..u64::MAX, is_reversed: false, limit: 1_000 };
const KEY: &str = "ada";
