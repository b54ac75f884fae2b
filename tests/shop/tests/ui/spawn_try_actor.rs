use tellwire::node::TryActor;
use tellwire::prelude::*;

struct Counter;

impl TryActor<u64> for Counter {
    type Error = BoxError;

    async fn try_receive(&mut self, _: u64, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }
}

fn spawn(node: &Node) {
    _ = node.spawn::<u64, _>("/user/counter", Counter);
}

fn main() {}
