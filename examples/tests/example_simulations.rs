//! The simulations of the examples, which share a binary to shorten the build.

#[path = "../auction/simulation.rs"]
mod auctions;
#[path = "../gateway/simulation.rs"]
mod gateway;
#[path = "../orders/simulation.rs"]
mod orders;
