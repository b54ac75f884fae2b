//! Generated names, for actors that need no well-known path.

use crate::node::core::Core;
use crate::node::{Context, Node};

impl Node {
    /// Returns a new path segment for an anonymous actor, such as the actor of one connection.
    ///
    /// The name contains the node's random 64-bit UID and a counter, so it is not repeated on
    /// another node, or after a restart of the process. A late message therefore cannot reach a
    /// successor of its receiver. The format of the name is unspecified.
    ///
    /// # Examples
    ///
    /// ```standalone_crate
    /// use tellwire::prelude::*;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), BoxError> {
    /// # let node = Node::builder("Chat").listen("127.0.0.1:0").start().await?;
    /// for _connection in 0..2 {
    ///     let path = format!("/user/sessions/{}", node.unique_name());
    ///     node.spawn(path, async |line: String, cx: &mut Context| cx.reply(&line))?;
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn unique_name(&self) -> String {
        generate(self.core())
    }
}

impl Context {
    /// Returns a name for an anonymous [child](Self::serve), like [`Node::unique_name`].
    #[must_use]
    pub fn unique_name(&self) -> String {
        generate(self.core())
    }
}

fn generate(core: &Core) -> String {
    format!("{:016x}-{:x}", core.local().uid().get(), core.directory.next_number())
}
