//! Subcommands for the stored messages of entities: reminders and posts.

use tellwire::admin::{Admin, PendingReport};

use crate::error::CliError;
use crate::output::{format_time, json, line, notice, table};

/// Prints a list of stored messages.
pub(crate) fn print(messages: &[PendingReport], as_json: bool) -> Result<(), CliError> {
    if as_json {
        return json(&messages);
    }
    let row = |message: &PendingReport| {
        let name = message.name.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
        let sender = message.sender.as_ref().map(|sender| format!(" from {sender}"));
        vec![
            message.id.to_string(),
            message.key.clone(),
            format!("{}{name}{}", message.origin, sender.unwrap_or_default()),
            message.wire_name.clone(),
            message.due_ms.map_or_else(|| "parked".to_owned(), format_date_time),
            message.attempts.to_string(),
            message.error.clone().unwrap_or_default(),
        ]
    };
    let headings = [">ID", "KEY", "ORIGIN", "TYPE", "DUE", ">ATTEMPTS", "ERROR"];
    table(&headings, &messages.iter().map(row).collect::<Vec<_>>())
}

/// Names the entity kinds that have parked messages, below the list of parked journal records.
pub(crate) async fn mention_parked(admin: &Admin) {
    // This is only a hint, so a failed query must not fail the command.
    for report in admin.entities().await.unwrap_or_default() {
        if report.stored.is_some_and(|stored| stored.parked > 0) {
            let kind = report.kind;
            notice(&format!("entities have parked messages too: tellwire parked --kind {kind}"));
        }
    }
}

/// Retries the parked message `id`, or all parked messages that the node lists.
pub(crate) async fn retry(
    admin: &Admin,
    kind: &str,
    id: Option<u64>,
    as_json: bool,
) -> Result<(), CliError> {
    let ids = match id {
        Some(id) => vec![id],
        None => admin.parked_messages(kind).await?.iter().map(|message| message.id).collect(),
    };
    let mut count = 0;
    for id in ids {
        count += u64::from(admin.retry_message(kind, id).await?);
    }
    match id {
        Some(id) if count == 0 => Err(not_parked(kind, id)),
        _ if as_json => json(&count),
        _ => line(&format!("messages to be retried: {count}")),
    }
}

pub(crate) async fn discard(
    admin: &Admin,
    kind: &str,
    id: u64,
    as_json: bool,
) -> Result<(), CliError> {
    if !admin.discard_message(kind, id).await? {
        Err(not_parked(kind, id))
    } else if as_json {
        json(&true)
    } else {
        line(&format!("message {id} of `{kind}` was discarded"))
    }
}

fn not_parked(kind: &str, id: u64) -> CliError {
    CliError::Refused(format!(
        "entity kind `{kind}` has no parked message with the ID {id}; `tellwire parked --kind \
         {kind}` lists the parked messages"
    ))
}

/// Formats a timestamp as a date and a time in UTC.
fn format_date_time(time_ms: u64) -> String {
    // Years are counted from 1 March, so that a leap day is the last day of its year. The calendar
    // repeats after an era of 400 years, and the Unix epoch is day 719,468.
    let days = time_ms / 86_400_000 + 719_468;
    let day_of_era = days % 146_097;
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let months_since_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;
    let month = (months_since_march + 2) % 12 + 1;
    let year = days / 146_097 * 400 + year_of_era + u64::from(month <= 2);
    format!("{year}-{month:02}-{day:02}T{}", format_time(time_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_follow_the_gregorian_calendar() {
        for (time_ms, expected) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(format_date_time(time_ms), expected);
        }
    }
}
