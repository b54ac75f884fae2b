tellwire::protocol! {
    Stock, trait StockActor {
        add(deferred): u32 => u32,
    }
}

fn main() {}
