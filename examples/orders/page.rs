//! Renders the list of orders. A script in `page.html` keeps the statuses current.

use tellwire::entity::{Found, Page};

use crate::shop::{OrderState, Status};

/// Renders a page of the orders with a status, or of all orders if `status` is empty.
pub(crate) fn render(status: &str, page: &Page<OrderState>) -> String {
    let link = |name: &str, label: &str| {
        format!("<a href='?status={name}' aria-current='{}'>{label}</a>\n", name == status)
    };
    let all = link("", "all");
    let filters = Status::ALL.map(|status| link(status.name(), status.name())).concat();
    let mut rows: String = page.entries.iter().map(row).collect();
    if rows.is_empty() {
        rows.push_str("<tr><td colspan='4'>No orders");
    }
    let older = page.next.as_ref().map_or_else(String::new, |cursor| {
        format!("<a rel='next' href='?status={}&amp;after={cursor}'>Older</a>", escape(status))
    });
    let content = format!(
        "<nav>{all}{filters}</nav>\n\
         <table><tr><th>Order<th>Item<th>Quantity<th>Status\n{rows}</table>\n{older}"
    );
    include_str!("page.html").replace("<!-- content -->", &content)
}

fn row(order: &Found<OrderState>) -> String {
    let id = escape(&order.key);
    let Ok(OrderState { cart: Some(cart), status, .. }) = &order.state else {
        return format!("<tr><td>{id}<td colspan='3'>unreadable\n");
    };
    let item = escape(&cart.item);
    format!("<tr><td>{id}<td>{item}<td>{}<td data-order='{id}'>{}\n", cart.quantity, status.name())
}

/// Escapes text for an element or a quoted attribute. A parser would turn a raw CR into LF.
fn escape(text: &str) -> String {
    let escape = |character| match character {
        '&' | '<' | '>' | '"' | '\'' | '\r' => format!("&#{};", u32::from(character)),
        _ => character.to_string(),
    };
    text.chars().map(escape).collect()
}
