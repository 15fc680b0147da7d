//! Renders the sections that a cluster adds to the status page. `jraft-core` has their style sheet.

use std::time::{Duration, UNIX_EPOCH};

use jraft_core::internal::health::{format_bytes, format_seconds};
use jraft_core::members::Endpoint;
use jraft_core::status::Verdict;
use maud::{Markup, html};

use super::details::{ClusterStatus, GroupStatus, MachineStatus};
use crate::error::list;
use crate::protocol::{DiskUsage, Event};

/// With more shards, the grid has smaller cells.
const MAX_LARGE_CELLS: usize = 128;
const MAX_LISTED_MOVES: usize = 12;
const MAX_LISTED_EVENTS: usize = 12;
/// The end of the year 9999 in Unix milliseconds, beyond which a time cannot be formatted.
const MAX_TIME_MS: u64 = 253_402_300_799_000;

/// Each section exists even if it is empty, so that a refresh leaves the others in place.
pub(super) fn sections(status: &ClusterStatus) -> Markup {
    html! {
        section #machines { (machines(&status.machines)) }
        section #shards { @if !status.groups.is_empty() { (shards(status)) } }
        section #moves { (moves(status)) }
        section #events { (events(&status.events)) }
    }
}

/// Cells of class `wide` are hidden on narrow screens.
fn machines(machines: &[MachineStatus]) -> Markup {
    html! {
        h2 { "Machines" }
        table aria-label="Machines" {
            thead { tr {
                @for name in ["Address", "State", "Zone"] { th scope="col" { (name) } }
                th.wide scope="col" { "Version" }
                th.number.wide scope="col" { "Uptime" }
                th.number scope="col" { "Shards" }
                @for name in ["Leaders", "Used of usable space"] {
                    th.number.wide scope="col" { (name) }
                }
            } }
            tbody { @for listed in machines { (machine(listed)) } }
        }
    }
}

fn machine(machine: &MachineStatus) -> Markup {
    let tone = match machine.problem {
        None => Verdict::Healthy,
        Some(_) if machine.is_up => Verdict::AtRisk,
        Some(_) => Verdict::Unavailable,
    };
    let uptime = machine.uptime.map(format_seconds);
    html! {
        tr {
            th scope="row" title=(machine.metadata) { (machine.address) }
            td { span.label.(tone.name()) { (machine.state()) } }
            td { (machine.zone.as_deref().unwrap_or("–")) }
            td.wide {
                @if let Some(version) = machine.app_version { "app " (version) " " }
                @if let Some(version) = &machine.version { small { "jraft " (version) } }
                @if let Some(engine) = &machine.database_engine { " " small { (engine) } }
            }
            td.number.wide { (uptime.unwrap_or_default()) }
            td.number { (machine.shards) }
            td.number.wide { (machine.leaders) }
            td.number.wide { @if let Some(disk) = machine.disk { (used_space(disk)) } }
        }
    }
}

fn used_space(disk: DiskUsage) -> Markup {
    let percent = (100.0 * disk.data_bytes as f64 / disk.usable_bytes.max(1) as f64).round();
    let title = format!(
        "{percent} % of the space above the reserve is used. {} of {} are free",
        format_bytes(disk.free_bytes),
        format_bytes(disk.total_bytes)
    );
    html! {
        (format_bytes(disk.data_bytes)) " of " (format_bytes(disk.usable_bytes))
        meter value=(percent) max="100" low="75" high="90" optimum="0" title=(title) {}
    }
}

fn shards(status: &ClusterStatus) -> Markup {
    let shards = status.shards();
    html! {
        h2 { "Shards " small { "Select one to see its replicas, their lag and its load." } }
        div.card.shards.dense[shards.len() > MAX_LARGE_CELLS] {
            @for (number, shard) in shards.iter().enumerate() {
                a.shard.(shard.verdict.name()).moving[shard.is_moving()]
                    href={ "?group=" (shard.name) } title=(describe(shard)) { (number) }
            }
        }
        p.legend {
            span.shard.healthy { "healthy" }
            span.shard.at_risk { "at risk" }
            span.shard.unavailable { "unavailable" }
            span.shard.inconsistent { "inconsistent" }
            span.shard.moving { "moving" }
        }
        p.muted { (status.describe_settings().join(" ")) }
    }
}

fn describe(shard: &GroupStatus) -> String {
    let GroupStatus { group, verdict, leader, replicas, .. } = shard;
    let leader = leader.as_ref().map_or_else(|| "none".to_owned(), Endpoint::to_string);
    format!("{verdict}: {group}\nLeader: {leader}\nReplicas: {}", list(replicas))
}

fn moves(status: &ClusterStatus) -> Markup {
    let count = status.moves().count();
    html! {
        @if count > 0 {
            h2 { "Moves in progress " small { (count) } }
            table aria-label="Moves" {
                thead { tr {
                    @for name in ["Group", "From", "To"] { th scope="col" { (name) } }
                } }
                tbody { @for group in status.moves().take(MAX_LISTED_MOVES) { tr {
                    td { a href={ "?group=" (group.name) } { (group.group) } }
                    td.address { (list(&group.leaving)) }
                    td.address { (list(&group.joining)) }
                } } }
            }
        }
    }
}

fn events(events: &[Event]) -> Markup {
    html! {
        @if !events.is_empty() {
            h2 { "Recent events " small { "UTC" } }
            ol.card { @for event in events.iter().rev().take(MAX_LISTED_EVENTS) {
                li { (time(event.time_ms)) " " span.bad[event.is_warning] { (event.message) } }
            } }
        }
    }
}

fn time(unix_ms: u64) -> Markup {
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(MAX_TIME_MS));
    let text = humantime::format_rfc3339_seconds(time).to_string();
    html! { time datetime=(text) { (text.replace('T', " ").trim_end_matches('Z')) } }
}
