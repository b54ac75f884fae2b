//! Asks, replies that are sent later, and streamed replies.

use tellwire::prelude::*;

use crate::bench::{Bench, Case, Outcome, WAIT};
use crate::messages::{Query, Small, Text, small, text};
use crate::nodes::{Pair, Setup, after_churn, client, cluster, lz4, member, tls, wrapped_sink};

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    ("ask", |bench| asks(bench, cluster)),
    ("ask_alone", |bench| asks_alone(bench, cluster)),
    ("ask_local", |bench| asks(bench, local)),
    ("ask_local_alone", |bench| asks_alone(bench, local)),
    ("ask_after_churn", |bench| asks(bench, after_churn)),
    ("ask_wrapped_sink", |bench| asks(bench, wrapped_sink)),
    ("ask_from_client", |bench| asks(bench, client)),
    ("ask_tls_alone", |bench| asks_alone(bench, tls)),
    ("ask_lz4_alone", |bench| asks_alone(bench, lz4)),
    ("ask_echo", |bench| echoes(bench, cluster, 5_000, 100)),
    ("ask_echo_32k", |bench| echoes(bench, cluster, 200, 32_000)),
    ("ask_echo_after_churn", |bench| echoes(bench, after_churn, 5_000, 100)),
    ("ask_later", |bench| later(bench, 5_000, 100)),
    ("ask_later_32k", |bench| later(bench, 200, 32_000)),
    ("stream_item", stream_items),
    ("stream_of_3_alone", short_streams),
    ("stream_row_item", |bench| stream_row(bench, 10_000, 100)),
    ("stream_row_item_32k", |bench| stream_row(bench, 200, 32_000)),
];

protocol! {
    Library, trait LibraryActor {
        echo(later): Text => Text,
        pages(stream): u64 => Text,
    }
}

struct Librarian {
    page: Text,
}

impl LibraryActor for Librarian {
    async fn echo(&mut self, text: Text, reply: Reply<Text>, _: &mut Context) -> Outcome {
        Ok(reply.send(&text)?)
    }

    async fn pages(
        &mut self,
        count: u64,
        mut pages: StreamSender<Text>,
        _: &mut Context,
    ) -> Outcome {
        for _ in 0..count {
            pages.send(&self.page).await?;
        }
        pages.finish();
        Ok(())
    }
}

/// The host calls its own actor.
fn local(bench: &Bench) -> Outcome<Pair> {
    let host = bench.block_on(member().start())?;
    Ok(Pair { caller: host.clone(), host })
}

fn asks(bench: &Bench, setup: Setup) -> Outcome {
    let pair = setup(bench)?;
    let desk = pair.desk()?;
    bench.concurrent(10_000, move |_| {
        let desk = desk.clone();
        async move {
            assert_eq!(desk.ask(&Query(1), WAIT).await?, 1);
            Ok(())
        }
    })
}

fn asks_alone(bench: &Bench, setup: Setup) -> Outcome {
    let pair = setup(bench)?;
    let desk = pair.desk()?;
    bench.calls(2_000, async |_| {
        assert_eq!(desk.ask(&Query(1), WAIT).await?, 1);
        Ok(())
    })
}

fn echoes(bench: &Bench, setup: Setup, count: u64, size: usize) -> Outcome {
    let pair = setup(bench)?;
    let desk = &*Box::leak(Box::new(pair.desk()?));
    let message = &*Box::leak(Box::new(text(size)));
    bench.concurrent(count, move |_| async move {
        assert_eq!(desk.ask(message, WAIT).await?.data.len(), size);
        Ok(())
    })
}

fn later(bench: &Bench, count: u64, size: usize) -> Outcome {
    let pair = cluster(bench)?;
    let library = &*Box::leak(Box::new(library(&pair, size)?));
    let message = &*Box::leak(Box::new(text(size)));
    bench.concurrent(count, move |_| async move {
        assert_eq!(library.ask(message, WAIT).await?.data.len(), size);
        Ok(())
    })
}

fn stream_row(bench: &Bench, count: u64, size: usize) -> Outcome {
    let pair = cluster(bench)?;
    let library = library(&pair, size)?;
    bench.rounds(count, async |count| {
        let mut pages = library.ask_stream(&count, WAIT).await?;
        for _ in 0..count {
            assert_eq!(pages.next().await.ok_or("a page is missing")??.data.len(), size);
        }
        assert!(pages.next().await.is_none());
        Ok(())
    })
}

fn stream_items(bench: &Bench) -> Outcome {
    let pair = cluster(bench)?;
    let producer = producer(&pair)?;
    bench.rounds(20_000, async |count| receive(&producer, count).await)
}

fn short_streams(bench: &Bench) -> Outcome {
    let pair = cluster(bench)?;
    let producer = producer(&pair)?;
    bench.calls(500, async |_| receive(&producer, 3).await)
}

fn library(pair: &Pair, size: usize) -> Outcome<TypedRef<Library>> {
    let librarian = move || Librarian { page: text(size) };
    let library = pair.host.serve(Library, "/user/library", librarian).spawn()?;
    Ok(pair.caller.reach(&library.typed_path())?)
}

fn producer(pair: &Pair) -> Outcome<RemoteRef> {
    let produce = async |items: u64, cx: &mut Context| {
        let mut stream = cx.reply_stream::<Small>()?;
        let item = small();
        for _ in 0..items {
            stream.send(&item).await?;
        }
        stream.finish();
        Outcome::Ok(())
    };
    Ok(pair.caller.resolve(pair.host.spawn("/user/producer", produce)?.path())?)
}

async fn receive(producer: &RemoteRef, items: u64) -> Outcome {
    let mut stream = producer.ask_stream::<u64, Small>(&items, WAIT).await?;
    let mut received = 0;
    while stream.next().await.transpose()?.is_some() {
        received += 1;
    }
    assert_eq!(received, items);
    Ok(())
}
