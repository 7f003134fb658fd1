//! Pull scheduling: which neighbor to ask for missing messages, once they can no longer be in flight.

use std::time::Duration;

use peerchannel_wire::limits::BATCH_BYTES_MAX;
use peerchannel_wire::{ControlFrame, Sequence, StreamId, StreamRange};

use super::search::{ANSWER_MIN, REPAIR_MAX, REPAIR_MIN, RETRY};
use crate::broadcast::tree::state::TreeState;
use crate::broadcast::{Broadcast, Env};
use crate::context::{Context, Timer};
use crate::incomplete::IncompleteReason;
use crate::input::LinkId;
use crate::output::GapReason;
use crate::time::Time;

/// Whoever was asked, and sent nothing of it for so long, is not working through a queue (a guess: a slow
/// line of 64 KiB/s carries 320 KiB in it).
const SERVES_NOT: Duration = Duration::from_secs(5);

/// The first and the last message of each hole in a stream, in order.
type Holes = Vec<(Sequence, Sequence)>;

/// What is to be asked for.
struct Lack {
    holes: Holes,
    /// Others of the stream come meanwhile.
    flows: bool,
    /// How long the next batch may take, where they come slowly.
    slowly: Option<Duration>,
    /// Neighbors may keep them back here.
    fallback: bool,
}

impl Broadcast {
    /// Waits for the missing messages of a stream, asks a neighbor for them, or gives them up.
    pub(crate) fn repair(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        self.report_lost_source(env.cx, now, stream);
        if self.awaits_timeline(env, now, stream) {
            return env.cx.timers.set(Timer::Repair(stream.clone()), now + REPAIR_MIN);
        }
        self.try_another(env, now, stream);
        let Some(mut holes) = self.open_holes(env, now, stream) else { return };
        if !self.skip_awaited_stripes(env, now, stream, &mut holes) {
            return;
        }
        let Some(lack) = self.due_now(env, now, stream, holes) else { return };
        if self.waits_to_pull(env, now, stream) {
            return;
        }
        self.note_who_failed(env, now, stream);
        let Some((neighbor, all_asked)) = self.whom_to_ask(env, stream, &lack) else {
            return self.nobody_serves(env, now, stream);
        };
        self.pull_from(env, now, stream, lack, neighbor);
        if all_asked {
            // Messages come by one neighbor only: what that one lacks too, others may have.
            self.compare_with_all(env, now);
        }
    }

    /// Reports messages that were announced only on links that are gone. No gap would ever name them.
    fn report_lost_source(&mut self, cx: &mut Context, now: Time, stream: &StreamId) {
        let absent = cx.is_suspended() || now.since(cx.woke) < cx.config.repair_limit;
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        let unoffered = inbound.first_missing().is_none() && inbound.stood() == inbound.contiguous;
        let Some(repair) = inbound.repair.as_mut().filter(|_| unoffered && !absent) else { return };
        if now.since(repair.asked_at) >= cx.config.repair_limit {
            inbound.repair = None;
            self.report_incomplete(cx, now, Some(&stream.channel), IncompleteReason::SourceLost);
        }
    }

    /// What is missing. None if nobody can be asked now, and the time to look again is set, or if it was
    /// missed for too long and is given up.
    fn open_holes(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) -> Option<Holes> {
        let isolated = env.links.flooding().next().is_none();
        let inbound = self.streams.get_mut(stream)?;
        let holes = inbound.missing(inbound.known_through());
        let first_gap_end = inbound.first_gap_end();
        let repair = inbound.repair.as_mut()?;
        let look_by = if isolated {
            // The limit counts from when somebody can be asked.
            repair.since = now;
            now + RETRY
        } else if holes.is_empty() {
            // Everything known is here or being verified.
            now + RETRY
        } else if inbound.flow.backlog.is_some() && now < env.cx.woke + ANSWER_MIN {
            // What came while this node did not run is still to be read.
            env.cx.woke + ANSWER_MIN
        } else if let Some(last) = first_gap_end
            && now.since(repair.since) >= env.cx.config.repair_limit
        {
            self.give_up(env, now, stream, last, GapReason::TimedOut);
            return None;
        } else {
            return Some(holes);
        };
        env.cx.timers.set(Timer::Repair(stream.clone()), look_by);
        None
    }

    /// What to ask for now. None if it is on its way, or the neighbor that was asked still sends it: the
    /// time to look again is set then.
    fn due_now(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId, mut holes: Holes) -> Option<Lack> {
        let batch_time = env.cx.config.time_at_least_rate(BATCH_BYTES_MAX).min(REPAIR_MAX);
        let health = env.cx.health.factor(now);
        let route = self.streams.get(stream)?.route;
        let fallback = self.needs_fallback_for(env, now, stream.origin, route);
        let has_parent = self.parent_of(stream).is_some();
        let inbound = self.streams.get_mut(stream)?;
        let through = inbound.known_through();
        let is_last = inbound.first_gap_end() == Some(through);
        let repair = inbound.repair.as_ref()?;
        // Messages or copies come, only slowly, and nothing was skipped: whoever was asked works
        // through its queue. To ask others as well would fill the way with more copies.
        let slowly = inbound.flow.batch_time(now, batch_time).filter(|_| repair.refused.is_empty());
        // It may share the line with another.
        let slowly = slowly.map(|time| time * 2);
        let late = self.reorder_delay.clamp(ANSWER_MIN, REPAIR_MAX).max(slowly.unwrap_or_default());
        let asked = repair.asked.and_then(|id| env.links.get(id));
        let is_silent = fallback
            && asked.is_some_and(|link| {
                env.policy.scores().of(link).sent.is_none()
                    || !env.policy.scores().of(link).unanswered.is_none()
            });
        let serves = repair.asked.is_some() && repair.refused.is_empty() && !is_silent;
        let comes = if is_last {
            (inbound.heard + late * 2).min(repair.asked_at + SERVES_NOT)
        } else {
            // What comes later is pushed by others, and takes its share of a slow line.
            repair.asked_at + slowly.filter(|_| !fallback).unwrap_or_default()
        };
        if serves && now < comes {
            env.cx.timers.set(Timer::Repair(stream.clone()), inbound.flow.look_by(comes));
            return None;
        }
        // While messages come, many at the end are on their way: asked for, they would come twice.
        let flows_until = match slowly {
            Some(_) => (inbound.heard + late * 2).min(inbound.flow.stands_since() + SERVES_NOT),
            None => inbound.flow.until(late, health),
        };
        let flows = !fallback && now < flows_until;
        if flows {
            inbound.flow.spare_queue(&mut holes, through, slowly.is_some());
            if holes.is_empty() {
                env.cx.timers.set(Timer::Repair(stream.clone()), inbound.flow.look_by(flows_until));
                return None;
            }
        }
        let is_new = repair.asked.is_none() && repair.refused.is_empty();
        let by_parent = has_parent && !inbound.flow.is_striped(repair.missing);
        let may_be_queued = !flows && is_last && is_new && !fallback && by_parent;
        if may_be_queued && inbound.flow.expect_backlog(now, &holes) {
            self.try_another(env, now, stream);
            env.cx.timers.set(Timer::Repair(stream.clone()), now + ANSWER_MIN);
            return None;
        }
        Some(Lack { holes, flows, slowly, fallback })
    }

    /// Takes note of the neighbors that did not bring the first missing message though they should have.
    fn note_who_failed(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        let parent = self.parent_of(stream);
        let health = env.cx.health.factor(now);
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        let Some(repair) = &mut inbound.repair else { return };
        // Who pushes them slowly would send them slowly, too.
        let overdue = inbound.flow.due(health).is_some_and(|due| due <= now);
        if overdue && repair.tried.is_empty() && !inbound.flow.is_striped(repair.missing) {
            repair.tried.extend(parent);
        }
        // Who lacks it as well says nothing: only of those that said they have it an answer is due.
        let due = |asked: &LinkId| !repair.refused.contains_key(asked) && repair.shown.contains(asked);
        if let Some(asked) = repair.asked.filter(due) {
            let asked_at = repair.asked_at;
            self.on_unanswered_pull(env, now, asked, asked_at);
        }
    }

    /// Whom to ask: the nearest that has it and was not asked yet; and whether every neighbor was asked
    /// once now. None if all said no, or some did and the others do not have it either.
    fn whom_to_ask(&mut self, env: &Env<'_>, stream: &StreamId, lack: &Lack) -> Option<(LinkId, bool)> {
        // Only the publisher is sure to have a batch that its forwarder did not deliver.
        let publisher =
            lack.holes.first().and_then(|hole| self.striping_publisher(env.links, stream, hole.0));
        let inbound = self.streams.get_mut(stream)?;
        // Who fetches for others goes towards the origin: there somebody has it.
        let behind = inbound.stood() > inbound.contiguous;
        let towards = inbound.route.tree(stream.origin).filter(|_| behind).and_then(|t| self.trees.get(&t));
        let towards = publisher.or(towards.and_then(|branch| branch.parent));
        let repair = inbound.repair.as_mut()?;
        // Who left a question open is asked after all others, and before them, where that happens, who
        // never sent anything new.
        let candidates: Vec<((bool, bool, Duration), LinkId)> = inbound
            .sources
            .iter()
            .filter(|(id, has)| *has >= repair.missing && !repair.refused.contains_key(id))
            .filter_map(|(id, _)| {
                let link = env
                    .links
                    .get(id)
                    .filter(|link| link.carries_floods() && !env.policy.scores().of(link).evicted)?;
                Some((
                    (
                        !env.policy.scores().of(link).unanswered.is_none(),
                        lack.fallback && env.policy.scores().of(link).sent.is_none(),
                        link.rtt,
                    ),
                    id,
                ))
            })
            .collect();
        let is_first = repair.is_unasked();
        let has_room = |id: &LinkId| !is_first || self.peers.by_id(*id).pulls.has_room();
        let (_, nearest) = *candidates.iter().min_by_key(|(rank, id)| (!has_room(id), *rank, *id))?;
        // Some refused, and all others were asked in vain, who only sent what comes later: they
        // miss it themselves, as after a split, and would wait for this node as it for them.
        let in_vain = |(_, id): &(_, LinkId)| repair.tried.contains(id) && !repair.shown.contains(id);
        if !repair.refused.is_empty() && candidates.iter().all(in_vain) {
            return None;
        }
        repair.refused_by_all = None;
        let untried = candidates.iter().filter(|(_, id)| !repair.tried.contains(id) && has_room(id));
        let untried = untried.min_by_key(|(rank, id)| (Some(*id) != towards, *rank, *id));
        if let Some((_, best)) = untried {
            return Some((*best, false));
        }
        // Begin again with the nearest.
        repair.tried.clear();
        Some((nearest, !std::mem::replace(&mut repair.compared, true)))
    }

    fn pull_from(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId, lack: Lack, neighbor: LinkId) {
        let Some(link) = env.links.get(neighbor) else { return };
        let (rtt, window) = (link.rtt, &mut self.peers.of_mut(link).pulls);
        window.note_pull(now, stream);
        let catching_up = window.is_catching_up();
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        let is_hole = lack.flows && inbound.first_gap_end().is_some_and(|end| end < inbound.known_through());
        let route = inbound.route;
        let Some(repair) = &mut inbound.repair else { return };
        let by_tree = !catching_up && !inbound.flow.is_striped(repair.missing);
        repair.tried.insert(neighbor);
        (repair.asked, repair.asked_at) = (Some(neighbor), now);
        repair.asked_to = lack.holes.last().map_or(repair.missing, |(_, last)| *last);
        let range = |(first, last)| StreamRange::new(stream.clone(), first, last);
        env.cx.send_control(neighbor, ControlFrame::Pull(lack.holes.into_iter().filter_map(range).collect()));
        // A parent that goes on with what comes behind a hole does push, and had the hole itself.
        let branch = route.tree(stream.origin).and_then(|tree| self.trees.get_mut(&tree));
        if by_tree && !(is_hole && branch.is_some_and(TreeState::forgive_hole)) {
            self.graft_to_source(env, now, neighbor, stream.origin, route);
        }
        let answer_by = now + ANSWER_MIN.max(rtt * 4).max(lack.slowly.unwrap_or_default());
        let look_by = self.streams.get(stream).map_or(answer_by, |inbound| inbound.flow.look_by(answer_by));
        env.cx.timers.set(Timer::Repair(stream.clone()), look_by);
    }

    /// Who pushes the messages of a stream to this node.
    pub(super) fn parent_of(&self, stream: &StreamId) -> Option<LinkId> {
        let tree = self.streams.get(stream)?.route.tree(stream.origin)?;
        self.trees.get(&tree)?.parent
    }
}
