//! Output of the chaos test: a summary table, a Markdown row for comparing runs, and the list of
//! guarantee violations.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use crate::checker::Verdict;
use crate::conductor::Observations;
use crate::leaks::Growth;

/// The results of a run.
pub(crate) struct Run<'a> {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) elapsed: Duration,
    pub(crate) cpu: Duration,
    pub(crate) observations: &'a Observations,
    pub(crate) verdict: &'a Verdict,
    pub(crate) growth: Growth,
}

impl Run<'_> {
    /// Prints the run's totals.
    pub(crate) fn print_totals(&self) {
        let Self { observations, verdict, growth, .. } = self;
        let tells = &verdict.tells;
        print_row("seed", self.seed);
        print_row("nodes", self.nodes);
        print_row("processes", verdict.processes);
        print_row("time", format!("{:.1} min", self.elapsed.as_secs_f64() / 60.0));
        let cpu_percent = self.cpu.as_secs_f64() / self.elapsed.as_secs_f64() * 100.0;
        print_row("CPU time", format!("{cpu_percent:.1} % of a core"));
        print_row("faults", format_counts(&observations.faults));
        print_row("nodes downed", observations.downed);
        print_row("clusters formed again", observations.reformations);
        let sides = format!(
            "{} with one surviving side, {} with none",
            observations.one_side, observations.no_side
        );
        print_row("long partitions", sides);
        let max_recovery = observations.recovery_times.iter().max().copied().unwrap_or_default();
        print_row(
            "recoveries completed",
            format!("{}, the slowest in {max_recovery:.1?}", observations.recovery_times.len()),
        );
        print_row("tells", tells.sent);
        print_row("  arrived", tells.arrived);
        print_row("  missing, dead letters", tells.accounted);
        print_row("  missing, receiver killed", tells.lost_with_receiver);
        print_row("  missing, sender killed", tells.lost_with_sender);
        print_row("  dead letters, arrived", tells.arrived_with_dead_letter);
        print_row("  refused to the caller", format_counts(&verdict.refused));
        print_row("dead letters", format_counts(&verdict.dead_letters));
        print_row("asks", verdict.asks.values().sum::<u64>());
        print_row("  by outcome", format_counts(&verdict.asks));
        print_row("memory", format!("at most {} KiB", growth.peak_kib));
        print_row("descriptors", format!("at most {}", growth.peak_descriptors));
        let growth_summary = format!(
            "{} processes that ran for up to {:.1?}: at most {:+} KiB, {:+} descriptors",
            growth.checked, growth.max_age, growth.kib, growth.descriptors
        );
        print_row("growth", growth_summary);
    }

    /// Prints the run as one row of a Markdown table.
    pub(crate) fn print_summary_row(&self) {
        let Self { seed, nodes, elapsed, observations, verdict, .. } = self;
        let tells = &verdict.tells;
        let asks = verdict.asks.values().sum::<u64>();
        let replies = verdict.asks.get("reply").copied().unwrap_or(0);
        let minutes = elapsed.as_secs_f64() / 60.0;
        let max_recovery = observations.recovery_times.iter().max().copied().unwrap_or_default();
        println!(
            "| {seed} | {nodes} | {minutes:.1} | {} | {} + {} | {} | {} / {} / {} | {asks}, \
             {replies} | {} | {max_recovery:.1?} |",
            format_counts(&observations.faults),
            observations.one_side,
            observations.no_side,
            tells.sent,
            tells.accounted,
            tells.lost_with_receiver,
            tells.lost_with_sender,
            observations.reformations,
        );
    }

    /// Prints the fault schedule, the violations and the location of the logs.
    pub(crate) fn print_violations(&self, violations: &[String], directory: &Path) {
        println!("\nfault schedule for seed {}, {} nodes:", self.seed, self.nodes);
        for line in &self.observations.schedule {
            println!("{line}");
        }
        println!("\nguarantee violations ({}):", violations.len());
        for text in violations.iter().take(MAX_VIOLATIONS_SHOWN) {
            println!("  {text}");
        }
        println!("\nthe logs of all processes are in {}", directory.display());
    }
}

fn print_row(name: &str, value: impl Display) {
    println!("{name:28} {value}");
}

fn format_counts(counts: &BTreeMap<impl Display, u64>) -> String {
    let parts: Vec<String> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
    if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
}

const MAX_VIOLATIONS_SHOWN: usize = 50;
