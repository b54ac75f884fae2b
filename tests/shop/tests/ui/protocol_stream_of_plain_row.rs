tellwire::protocol! {
    Stock, trait StockActor {
        add: u32 => u32,
    }
}

fn ask(stock: tellwire::node::TypedRef<Stock>) {
    _ = stock.ask_stream(&7_u32, std::time::Duration::MAX);
}

fn main() {}
