use tellwire::prelude::*;

tellwire::protocol! {
    Stock, trait StockActor {
        add: u32 => u32,
        describe: () => String,
    }
}

struct Shelf;

impl StockActor for Shelf {
    async fn add(&mut self, count: u32, _: &mut Context) -> Result<u32, BoxError> {
        Ok(count)
    }
}

fn main() {}
