tellwire::protocol! {
    Stock, trait StockActor {
        add: u32 => u32,
    }
}

fn count(cx: &mut tellwire::node::Context) {
    _ = Stock::pipe(cx, async { 7_u32 });
}

fn main() {}
