tellwire::protocol! {
    Stock, trait StockActor {
        sales(stream): u8,
        refunds(stream): u16 => u32 | std::fmt::Error,
        counted(local): u32 => u32,
    }
}

fn main() {}
