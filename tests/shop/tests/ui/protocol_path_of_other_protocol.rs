use tellwire::prelude::*;

protocol! { Session, trait SessionActor { ping: u8 } }
protocol! { Registry, trait RegistryActor { claim: TypedPath<Session> } }

fn claim(registry: &TypedRef<Registry>, wrong: &TypedPath<Registry>) {
    registry.tell(wrong).unwrap();
}

fn main() {}
