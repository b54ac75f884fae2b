//! Tests of the cost of starting and stopping an actor, counted in allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use allocation_counter::measure;
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tokio::runtime::{Builder, Runtime};

tellwire::protocol! { Desk, trait DeskActor { small: u32, large: u64, text: String } }

struct Clerk;

impl DeskActor for Clerk {
    async fn small(&mut self, _: u32, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }

    async fn large(&mut self, _: u64, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }

    async fn text(&mut self, _: String, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }
}

const ACTORS: u64 = 100;

fn start() -> (Runtime, Node) {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let builder = Node::builder("Test").transport(InProcessNetwork::new());
    let node = runtime.block_on(builder.listen("mem://node:1").start()).unwrap();
    (runtime, node)
}

#[test]
fn life_of_an_actor_needs_few_allocations() {
    let (runtime, node) = start();
    let lives = || {
        runtime.block_on(async {
            for _ in 0..ACTORS {
                let actor = node.serve(Desk, "/user/desk", || Clerk).spawn().unwrap();
                tokio::task::yield_now().await;
                actor.stop();
                actor.stopped().await;
            }
        });
    };
    lives();
    let allocations = measure(lives).count_total / ACTORS;
    assert!(allocations <= 20, "{allocations} allocations for each actor");
}
