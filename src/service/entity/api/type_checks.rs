//! Compile-time checks of [`TypedEntityRef`](crate::entity::TypedEntityRef).
//!
//! The first example must compile. Each of the others differs from it in one type.

/// Declares a documented item for an example that runs `$body` with a typed reference.
macro_rules! example {
    ($name:ident, $attributes:literal, $body:literal) => {
        #[doc = concat!("```", $attributes)]
        /// use std::time::Duration;
        ///
        /// use tellwire::node::Context;
        /// use tellwire::entity::{PersistentEntity, TypedEntityRef};
        ///
        /// async fn check<E>(entity: TypedEntityRef<E>, cx: &mut Context, wait: Duration)
        /// where
        ///     E: PersistentEntity<Message = u64, Reply = String>,
        /// {
        #[doc = $body]
        /// }
        /// ```
        mod $name {}
    };
}

example!(
    matching_types,
    "",
    "_ = entity.tell(&1_u64);
     _ = entity.send(&1_u64).await;
     let _: Result<String, _> = entity.ask(&1_u64, wait).await;
     _ = cx.post(&entity, &1_u64);"
);
example!(wrong_tell, "compile_fail,E0308", "_ = entity.tell(&1_i64);");
example!(wrong_send, "compile_fail,E0308", "_ = entity.send(&1_i64).await;");
example!(wrong_ask, "compile_fail,E0308", "_ = entity.ask(&1_i64, wait).await;");
example!(
    wrong_reply,
    "compile_fail,E0308",
    "let _: Result<u64, _> = entity.ask(&1_u64, wait).await;"
);
example!(wrong_post, "compile_fail,E0308", "_ = cx.post(&entity, &1_i64);");
