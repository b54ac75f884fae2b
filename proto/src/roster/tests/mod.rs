//! Tests of the failover state machine in a simulated world; see `world` for the invariants.

mod random;
mod timing;
mod wire;
mod world;
