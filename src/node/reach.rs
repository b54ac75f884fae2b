//! The methods of a node and of a handler's context that use typed paths and typed references.

use std::any::type_name;

use crate::codec::RemoteMessage;
use crate::node::{
    Call, Context, EffectError, Handles, Node, Protocol, ResolveError, TellError, TypedPath,
    TypedRef,
};
use crate::path::IntoActorPath;

impl Node {
    /// Returns a typed reference to the actor at `path`. This method does not open a connection.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`resolve`](Self::resolve).
    pub fn reach<P>(&self, path: &TypedPath<P>) -> Result<TypedRef<P>, ResolveError> {
        self.resolve_typed(path.path())
    }
}

impl Context {
    /// Returns a typed reference to the actor at `path`. This method does not open a connection.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Node::resolve`].
    pub fn reach<P>(&self, path: &TypedPath<P>) -> Result<TypedRef<P>, ResolveError> {
        self.resolve_typed(path.path())
    }

    /// Like [`reach`](Self::reach), but for any path.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Node::resolve`].
    pub fn resolve_typed<A>(&self, path: impl IntoActorPath) -> Result<TypedRef<A>, ResolveError> {
        Ok(TypedRef::new(self.resolve(path)?))
    }

    /// Like [`tell`](Self::tell), but for a typed reference. This actor is the sender, and in the
    /// turn of an entity the message waits for the commit.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`tell`](Self::tell).
    pub fn tell_typed<A: Handles<M>, M: RemoteMessage>(
        &self,
        to: &TypedRef<A>,
        message: &M,
    ) -> Result<(), TellError> {
        self.tell(to.untyped(), message)
    }

    /// Returns the actor's own typed path, for `P::me`.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError::NotAccepted`] if the actor serves another protocol, or is an entity.
    #[doc(hidden)]
    pub fn typed_path<P: Protocol>(&self) -> Result<TypedPath<P>, EffectError> {
        if !self.handles::<Call<P>>() {
            return Err(EffectError::NotAccepted { manifest: type_name::<P>() });
        }
        Ok(TypedPath::new(self.path().clone(), self.registration()))
    }
}
