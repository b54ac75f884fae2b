tellwire::protocol! {
    Stock, trait StockActor {
        add: u32 => u32,
    }
}

fn forward(reply: tellwire::node::Reply<String>, stock: tellwire::node::TypedRef<Stock>) {
    _ = reply.forward(&stock, &7_u32);
}

fn main() {}
