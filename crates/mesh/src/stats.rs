//! The statistics of a node.

/// The statistics of a node in one mesh: counters since its creation, and a few gauges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Stats {
    /// Current number of neighbors.
    pub neighbors: u64,
    /// Current number of known active members, including this node.
    pub members: u64,
    /// Messages from other members that were delivered to the application.
    pub delivered: u64,
    /// Duplicate messages received.
    pub duplicates: u64,
    /// Messages forwarded, counted once per link.
    pub forwarded: u64,
    /// Message transmissions that this node skipped because the neighbor did not need the message, counted
    /// once per link.
    pub spared: u64,
    /// 1 while this node receives only the channels that it subscribes to, and otherwise 0. See
    /// [`Config::selective`](crate::Config::selective).
    pub selecting: u64,
    /// Times that this selective node began to stand in as a full member, because the mesh needed one.
    pub stand_ins: u64,
    /// Messages accepted for publishing by this node.
    pub published: u64,
    /// Payload bytes of messages received for the first time.
    pub payload_bytes_in: u64,
    /// Number of times that this node, as the root of a broadcast tree, flooded a probe to build or renew
    /// that tree.
    pub tree_rounds: u64,
    /// Grafts: times this node chose a new parent in a broadcast tree.
    pub grafts: u64,
    /// Links pruned from a broadcast tree because they delivered duplicates.
    pub cuts: u64,
    /// Roll calls that this node started. A roll call asks all members to acknowledge this node's messages.
    pub roll_calls: u64,
    /// Number of times that a neighbor fell so far behind on forwarded messages that flow control stopped
    /// waiting for it.
    pub left_behind: u64,
    /// Missing messages that this node fetched from neighbors.
    pub repairs: u64,
    /// Messages that this node sent to neighbors on their request.
    pub served: u64,
    /// Messages reported as gaps.
    pub gaps: u64,
    /// Current bytes of retained messages.
    pub retained_bytes: u64,
    /// Current bytes of buffered out-of-order messages.
    pub held_back_bytes: u64,
    /// Current number of known streams.
    pub streams: u64,
    /// Batches or messages with a bad signature.
    pub bad_signatures: u64,
    /// Batches or messages that were dropped because their sender lacks a right.
    pub forbidden: u64,
    /// Frames that broke the protocol; each closed its link.
    pub violations: u64,
    /// Items dropped because a limit was reached.
    pub overloads: u64,
    /// Frames refused by a full queue.
    pub queue_full: u64,
    /// Outbound neighbor links that were established.
    pub links_made: u64,
    /// Dials that this node made while it had no neighbor, not counting the first 5 s after joining.
    pub isolated_retries: u64,
    /// Inbound links refused because the neighbor limit was reached.
    pub refused_full: u64,
    /// Inbound links refused because this node reserves its remaining neighbor slots for links that it dials
    /// to randomly chosen peers (far links).
    pub refused_by_quota: u64,
    /// Refused inbound links from peers that were only looking for a neighbor with a lower RTT.
    pub refused_trials: u64,
    /// Neighbors evicted to admit an isolated node.
    pub evicted_for_urgent: u64,
    /// Neighbors that this node dropped because they announced messages but repeatedly did not send them on
    /// request.
    pub unhelpful_dropped: u64,
    /// Surplus neighbors dropped because neither end needed the link.
    pub pruned: u64,
    /// Neighbors replaced by ones with a lower RTT.
    pub swaps: u64,
    /// Failed attempts to find a neighbor with a lower RTT.
    pub swaps_failed: u64,
    /// Links to randomly chosen peers (far links) that this node opened to replace older ones.
    pub rotations: u64,
    /// Shuffles (random walks that advertise known nodes) that this node started.
    pub shuffles_sent: u64,
    /// Shuffles received, including those that were then forwarded.
    pub shuffles_received: u64,
    /// Members this node reported as failed.
    pub members_failed: u64,
    /// Times this node suspected a member of having failed, and another member replied that it still had a
    /// link to the suspect.
    pub suspects_vouched: u64,
    /// Suspicions cleared because the suspect proved to be alive.
    pub suspects_refuted: u64,
    /// Times this node refuted a report that it had failed.
    pub refutations: u64,
    /// Comparisons of member tables that found a difference.
    pub members_merged: u64,
    /// Times a neighbor reported a member as failed, and this node asked that member to refute the report.
    pub members_doubted: u64,
    /// Frames that were ignored because they arrived on a direct link but are meant for neighbor links.
    pub direct_ignored: u64,
    /// Times this node lengthened its failure detection timeouts after a late timer or an unanswered ping.
    pub health_raised: u64,
    /// Times this node resumed after a detected pause or a suspension.
    pub resumes: u64,
    /// Links closed because the neighbor did not answer a ping after this node was paused.
    pub links_unconfirmed: u64,
    /// Times a partition was suspected.
    pub splits_suspected: u64,
    /// Dials to former members, made to heal partitions.
    pub reservoir_probes: u64,
    /// Dials to former members that resulted in a neighbor link.
    pub reservoir_merges: u64,
    /// Liveness checks of members that were not linked to this node.
    pub audits: u64,
    /// Liveness checks that the member did not answer.
    pub audits_failed: u64,
    /// Batches of reliable messages that this node published. Each costs every receiver one signature check.
    pub batches_sent: u64,
    /// Batches that this node published by sending them to only one neighbor, from which the others pull them.
    /// The node does this when a channel is congested.
    pub batches_striped: u64,
}
