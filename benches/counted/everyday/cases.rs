//! The cases. Each function sets up its actors, and offers its cases to the [`Bench`].

use std::time::Duration;

use tellwire::group::Published;
use tellwire::prelude::*;
use tokio::sync::mpsc;

use crate::messages::{
    Blob, COMMON, Clerk, Desk, Floats, NEW, NewOrder, OLD, Pass, Query, Returnable, Small,
    SmallJson, Sparse, Tags, Text, order, small,
};
use crate::{ARRIVED, Bench, arrive, expect};

pub fn run(bench: &Bench) -> Result<(), BoxError> {
    let cases = bench.runtime.block_on(Cases::start(bench))?;
    cases.shapes()?;
    cases.addressing()?;
    cases.mailboxes()?;
    cases.many_actors()?;
    cases.asks()?;
    cases.streams()?;
    cases.groups()?;
    cases.entities();
    cases.publishing()?;
    cases.short_lives();
    cases.shared_state()
}

struct Cases<'a> {
    bench: &'a Bench,
    /// A member of the same cluster as `host`.
    caller: Node,
    host: Node,
    /// A node with a sink that passes each tell on.
    wrapped: Node,
    /// A node with the next build's types.
    upgraded: Node,
    desk: ActorPath,
    keys: &'static [String],
}

impl<'a> Cases<'a> {
    async fn start(bench: &'a Bench) -> Result<Self, BoxError> {
        let builder = || Node::builder("B").listen("127.0.0.1:0").codecs(COMMON);
        let host = builder().codecs(OLD).start().await?;
        if bench.name.starts_with("entity") {
            host.entities_of(|_| Clerk).in_memory().start()?;
        }
        let caller = builder().codecs(OLD).seeds([host.address()]).start().await?;
        caller.cluster().when_up().await?;
        let wrapped = builder().codecs(NEW).wrap_sink(Pass).start().await?;
        let upgraded = builder().codecs(NEW).start().await?;
        let desk = host.serve(Desk, "/user/desk", || Clerk).spawn()?.path().clone();
        let keys = Vec::from_iter((0..1_000).map(|number| format!("user-{number}"))).leak();
        Ok(Self { bench, caller, host, wrapped, upgraded, desk, keys })
    }

    fn shapes(&self) -> Result<(), BoxError> {
        let Small { id, text } = small();
        self.tells("tell", 50_000, small())?;
        self.tells("tell_json", 20_000, SmallJson { id, text: text.clone() })?;
        self.tells("tell_skip_if", 20_000, Sparse { id, text: Some(text) })?;
        self.tells("tell_text_32k", 500, Text { data: "x".repeat(32_000) })?;
        self.tells("tell_bytes_32k", 500, Blob { data: vec![200; 32_000] })?;
        self.tells("tell_floats_32k", 500, Floats { data: vec![0.5; 8_000] })?;
        self.tells("tell_bare_bytes_32k", 500, vec![200_u8; 32_000])?;
        let tags = (0..20).map(|number| (format!("key-{number}"), "value".into())).collect();
        self.tells("tell_map_20", 5_000, Tags { tags })?;
        self.tells("tell_order", 5_000, order())?;
        self.tells("tell_vec_of_20", 2_000, vec![small(); 20])?;
        let reply_to = self.caller.path("/user/caller")?;
        self.tells("tell_with_path", 20_000, Returnable { id: 1, reply_to })?;
        let target = self.caller.resolve(count::<NewOrder>(&self.upgraded, "order")?)?;
        self.sends("tell_order_in_rollout", 5_000, &target, order());
        Ok(())
    }

    fn addressing(&self) -> Result<(), BoxError> {
        let Self { bench, caller, host, .. } = self;
        let message = small();
        let path = count::<Small>(host, "plain")?.to_string();
        bench.flow("resolve_and_tell", 20_000, async |_| {
            caller.resolve(path.as_str()).unwrap().send(&message).await.unwrap();
        });
        let target = caller.resolve(path.as_str())?.sent_by(&caller.path("/user/caller")?);
        self.sends("tell_with_sender", 20_000, &target, small());
        let target = caller.resolve(count::<Small>(&self.wrapped, "tell_wrapped_sink")?)?;
        self.sends("tell_wrapped_sink", 20_000, &target, small());
        self.sends("tell_local", 20_000, &host.resolve(path.as_str())?, small());
        Ok(())
    }

    fn mailboxes(&self) -> Result<(), BoxError> {
        let Self { bench, caller, host, .. } = self;
        let message = small();
        let desk = caller.resolve_typed::<Desk>(&self.desk)?;
        bench.flow("tell_protocol", 20_000, async |_| desk.send(&message).await.unwrap());
        let (mailbox, mut inbox) = mpsc::channel::<Small>(1024);
        tokio::spawn(async move {
            while inbox.recv().await.is_some() {
                arrive();
            }
        });
        let target =
            caller.resolve(host.register::<Small, _>("/user/channel", mailbox.clone())?)?;
        self.sends("tell_to_channel", 20_000, &target, small());
        bench.flow("baseline_tokio_channel", 20_000, async |_| {
            mailbox.send(message.clone()).await.unwrap();
        });
        Ok(())
    }

    fn many_actors(&self) -> Result<(), BoxError> {
        let Self { bench, caller, host, .. } = self;
        let message = small();
        for (name, actors) in [("tell_1k_actors", 1_000), ("tell_50k_actors", 50_000)] {
            if !bench.wants(name) {
                continue;
            }
            let mut targets = Vec::new();
            for number in 0..actors {
                targets.push(caller.resolve(count::<Small>(host, &format!("{name}/{number}"))?)?);
            }
            let mut targets = targets.iter().cycle();
            bench.flow(name, 50_000, async |_| {
                targets.next().unwrap().send(&message).await.unwrap()
            });
        }
        if bench.name.ends_with("_after_churn") {
            bench.runtime.block_on(self.churn())?;
        }
        self.tells("tell_after_churn", 20_000, small())
    }

    /// Sends one message over the link to each of 2,000 sessions, and stops the sessions.
    async fn churn(&self) -> Result<(), BoxError> {
        for number in 0..2_000 {
            let session =
                self.host.serve(Desk, format!("/user/ended/{number}"), || Clerk).spawn()?;
            self.caller.resolve_typed::<Desk>(session.path())?.ask(&Query(1), WAIT).await?;
            session.stop();
        }
        Ok(())
    }

    fn asks(&self) -> Result<(), BoxError> {
        let Self { bench, caller, host, .. } = self;
        for (name, node) in [("ask_alone", caller), ("ask_local_alone", host)] {
            let desk = node.resolve_typed::<Desk>(&self.desk)?;
            bench.case(name, 2_000, async |count| {
                for _ in 0..count {
                    desk.ask(&Query(1), WAIT).await.unwrap();
                }
            });
        }
        for (name, node) in [("ask", caller), ("ask_local", host), ("ask_after_churn", caller)] {
            let desk = node.resolve_typed::<Desk>(&self.desk)?;
            bench.concurrent(name, move |_| {
                let desk = desk.clone();
                async move { assert_eq!(desk.ask(&Query(1), WAIT).await.unwrap(), 1) }
            });
        }
        Ok(())
    }

    fn streams(&self) -> Result<(), BoxError> {
        let producer =
            self.host.spawn("/user/producer", async |items: u64, cx: &mut Context| {
                let mut stream = cx.reply_stream::<Small>().unwrap();
                let item = small();
                for _ in 0..items {
                    stream.send(&item).await.unwrap();
                }
                stream.finish();
            })?;
        let producer = self.caller.resolve(producer.path())?;
        let receive = async |items: u64| {
            let mut stream = producer.ask_stream::<u64, Small>(&items, WAIT).await.unwrap();
            while let Some(item) = stream.next().await {
                item.unwrap();
            }
        };
        self.bench.case("stream_item", 20_000, async |count| receive(count).await);
        self.bench.case("stream_of_3_alone", 500, async |count| {
            for _ in 0..count {
                receive(3).await;
            }
        });
        Ok(())
    }

    fn groups(&self) -> Result<(), BoxError> {
        let Self { bench, caller, host, .. } = self;
        for number in 0..8 {
            let worker = host.serve(Desk, format!("/user/worker/{number}"), || Clerk).spawn()?;
            host.group("workers").join(worker.path())?;
        }
        let workers = caller.group("workers");
        bench.runtime.block_on(workers.when_members(8))?;
        let message = small();
        bench.flow("group_send_any", 20_000, async |_| workers.send_any(&message).await.unwrap());
        bench.flow("group_by_name_send_any", 20_000, async |_| {
            caller.group("workers").send_any(&message).await.unwrap();
        });
        bench.concurrent("group_ask_any", move |_| {
            let workers = workers.clone();
            async move { assert_eq!(workers.ask_any::<_, u64>(&Query(1), WAIT).await.unwrap(), 1) }
        });
        Ok(())
    }

    fn entities(&self) {
        let caller = self.caller.clone();
        let keys = self.keys;
        let entity = move |index: usize| caller.entity_of::<Clerk>(&keys[index % keys.len()]);
        let message = small();
        self.bench.flow("entity_tell", 20_000, async |index| {
            entity(index).send(&message).await.unwrap();
        });
        self.bench.concurrent("entity_ask", move |index| {
            let entity = entity(index);
            async move { assert!(entity.ask(&small(), WAIT).await.is_ok()) }
        });
    }

    /// Each figure is for one delivery.
    fn publishing(&self) -> Result<(), BoxError> {
        const BURST: u64 = 500;
        let Self { bench, caller, host, .. } = self;
        let message = small();
        let shapes =
            [("publish_to_1", 1, 1), ("publish_to_50", 1, 50), ("publish_to_1k_groups", 1_000, 1)];
        for (name, groups, subscribers) in shapes.into_iter().filter(|shape| bench.wants(shape.0)) {
            let names = Vec::from_iter((0..groups).map(|number| format!("{name}-{number}")));
            for name in names.iter().cycle().take(groups * subscribers) {
                bench.runtime.block_on(subscribe(host, name))?;
            }
            let groups = Vec::from_iter(names.iter().map(|name| caller.group(name)));
            let mut groups = groups.iter().cycle();
            bench.case(name, 20_000, async |count| {
                for _ in 0..count.div_ceil(BURST) {
                    expect(BURST);
                    for group in groups.by_ref().take(BURST as usize / subscribers) {
                        group.publish(&message).unwrap();
                    }
                    ARRIVED.notified().await;
                }
            });
        }
        Ok(())
    }

    fn short_lives(&self) {
        let Self { bench, host, .. } = self;
        let mut serials = 0_u64..;
        let mut fresh = |prefix: &str| format!("{prefix}{}", serials.next().unwrap());
        bench.case("subscribe_and_drop_alone", 200, async |count| {
            for _ in 0..count {
                drop(host.group(&fresh("room-")).subscribe::<Small>().await.unwrap());
            }
        });
        bench.case("spawn_and_stop", 5_000, async |count| {
            for _ in 0..count {
                let actor = host.serve(Desk, fresh("/user/session/"), || Clerk).spawn().unwrap();
                actor.stop();
                actor.stopped().await;
            }
        });
        bench.case("baseline_tokio_task", 5_000, async |count| {
            for _ in 0..count {
                let (mailbox, mut inbox) = mpsc::channel::<Small>(1024);
                let task = tokio::spawn(async move { while inbox.recv().await.is_some() {} });
                drop(mailbox);
                task.await.unwrap();
            }
        });
    }

    fn shared_state(&self) -> Result<(), BoxError> {
        let prices = self.caller.state::<u64>("prices");
        self.bench.case("state_set", 5_000, async |count| {
            for (price, key) in (0..count).zip(self.keys.iter().cycle()) {
                prices.set(key, &price).unwrap();
                tokio::task::consume_budget().await;
            }
        });
        for key in self.keys {
            prices.set(key, &1)?;
        }
        self.bench.case("state_get", 20_000, async |count| {
            for (_, key) in (0..count).zip(self.keys.iter().cycle()) {
                prices.get(key).unwrap();
            }
        });
        Ok(())
    }

    /// A case that sends `message` to an actor of its own on the host.
    fn tells<M: RemoteMessage>(&self, name: &str, tells: u64, message: M) -> Result<(), BoxError> {
        let target = self.caller.resolve(count::<M>(&self.host, name)?)?;
        self.sends(name, tells, &target, message);
        Ok(())
    }

    fn sends<M: RemoteMessage>(&self, name: &str, tells: u64, target: &RemoteRef, message: M) {
        self.bench.flow(name, tells, async |_| target.send(&message).await.unwrap());
    }
}

/// Starts an actor that only counts its messages.
fn count<M: RemoteMessage>(node: &Node, name: &str) -> Result<ActorPath, BoxError> {
    let actor = node.spawn(format!("/user/{name}"), async |_: M, _: &mut Context| arrive())?;
    Ok(actor.path().clone())
}

/// Starts a task that counts the publications of a group.
async fn subscribe(node: &Node, group: &str) -> Result<(), BoxError> {
    let mut feed = node.group(group).subscribe::<Small>().await?;
    tokio::spawn(async move {
        while let Some(item) = feed.next().await {
            if let Published::Message(_) = item {
                arrive();
            }
        }
    });
    Ok(())
}

const WAIT: Duration = Duration::from_secs(600);
