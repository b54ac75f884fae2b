tellwire::protocol! {
    Stock, trait StockActor {
        add: u32 => u32,
        describe: () => String,
        sales(stream): u8 => u32,
    }
}

fn ask(stock: tellwire::node::TypedRef<Stock>) {
    _ = stock.ask(&7_u8, std::time::Duration::MAX);
}

fn main() {}
