tellwire::protocol! {
    Stock, trait StockActor {
        add: u32 => u32,
        describe: () => String,
    }
}

fn send(stock: tellwire::node::TypedRef<Stock>) {
    _ = stock.tell(&7_u8);
}

fn main() {}
