//! Collects the warnings of a run, and prints its log on request.

use std::cell::RefCell;
use std::fmt::{Debug, Write};
use std::sync::Arc;

use tellwire::diagnostic::Code;
use tellwire::testkit::World;
use tokio::time::Instant;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

use super::application::PLANNED_ERROR;
use super::ledger::Ledger;
use super::properties::Property;

/// A guard that attributes this thread's log to a run.
pub(super) struct Capture(());

struct Logs {
    /// The most verbose level that is printed.
    printed: Option<Level>,
}

/// The fields of a span or an event, as text.
#[derive(Default)]
struct Fields(String);

thread_local! {
    /// The ledger and the start of the current run.
    static RUN: RefCell<Option<(Arc<Ledger>, Instant)>> = const { RefCell::new(None) };
}

/// Installs the subscriber for all threads, so that it sees the spans of the hosts being created.
pub(super) fn install() {
    let printed = std::env::var("TELLWIRE_LOG").ok().map(|level| level.parse().unwrap());
    let level = LevelFilter::from_level(printed.unwrap_or(Level::WARN).max(Level::WARN));
    let subscriber = tracing_subscriber::registry().with(level).with(Logs { printed });
    tracing::subscriber::set_global_default(subscriber).ok();
}

pub(super) fn capture(world: &World) -> Capture {
    RUN.set(Some((world.shared(), Instant::now())));
    tracing::info!(scenario = ?world.scenario(), "run begins");
    Capture(())
}

impl Drop for Capture {
    fn drop(&mut self) {
        RUN.set(None);
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Logs {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut fields = Fields(attributes.metadata().name().to_owned());
        attributes.record(&mut |field: &Field, value: &dyn Debug| fields.add(field, value));
        context.span(id).unwrap().extensions_mut().insert(fields);
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let Some((ledger, began)) = RUN.with_borrow(Clone::clone) else { return };
        let level = *event.metadata().level();
        let mut line = Fields::default();
        if let Some(host) = context.event_scope(event).and_then(|scope| scope.from_root().next()) {
            line.0.clone_from(&host.extensions().get::<Fields>().unwrap().0);
        }
        event.record(&mut |field: &Field, value: &dyn Debug| line.add(field, value));
        if self.printed.is_some_and(|printed| level <= printed) {
            eprintln!("{:9.3} {level:5} {}", began.elapsed().as_secs_f64(), line.0);
        }
        // The hosts of the tickets deliberately disagree about their indexes, some tickets
        // deliberately exceed the size limit, and the subscriptions deliberately fail.
        let planned = [
            PLANNED_ERROR,
            Code::EntityIndexIncomplete.as_str(),
            super::billing::KIND,
            "`max_state_bytes`",
        ];
        if level <= Level::WARN && !planned.iter().any(|text| line.0.contains(text)) {
            ledger.add_cost(Property::GracefulIsQuiet, format!("a warning was logged: {}", line.0));
        }
    }
}

impl Fields {
    fn add(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, " {field}={value:?}").unwrap();
    }
}
