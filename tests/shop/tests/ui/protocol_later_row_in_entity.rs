tellwire::protocol! {
    Stock, trait StockActor {
        add(later): u32 => u32,
    }
}

// Has the bound of `Node::serve_entities`, whose feature this package does not enable.
fn serve_entities<P: tellwire::node::EntityProtocol>(_protocol: P) {}

fn serve() {
    serve_entities(Stock);
}

fn main() {}
