use tellwire::prelude::*;

protocol! { Session, trait SessionActor { ping: u8 } }

fn ping(cx: &mut Context, session: &TypedPath<Session>) {
    cx.tell_typed(&cx.reach(session).unwrap(), &true).unwrap();
}

fn main() {}
