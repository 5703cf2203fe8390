//! A client library during one call of the application: it runs the function, commits, and reruns after a
//! denial.

use super::{Request, Step, Stepper};
use crate::partition::{Call, IDS, Id, Need, Position, Ticket};
use crate::rules::{Rule, Rules};
use crate::scenario::Shape;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Client {
    /// The cached point, and whether it is from the new ring.
    point: (Position, bool),
    /// What the function requires of both partitions, from its run until the first sending.
    unsent: Option<(Need, Option<Need>)>,
    used_ids: Id,
    /// The network's copy of each id's request.
    sent: [Option<Request>; IDS],
    /// The same for a repetition that differs from its first sending.
    changed: Option<Request>,
}

impl Client {
    pub(super) fn requests(&self) -> impl Iterator<Item = Request> {
        self.sent.into_iter().chain([self.changed]).flatten()
    }

    /// Ends all sendings of an id.
    pub(super) fn drop_request(&mut self, id: Id) {
        self.sent[usize::from(id)] = None;
    }
}

impl Stepper<'_> {
    pub(super) fn add_client_steps(&self, steps: &mut Vec<Step>) {
        let client = &self.world.client;
        let used_ids = usize::from(client.used_ids);
        let may_run = used_ids.checked_sub(1).is_none_or(|last| {
            self.world.fates[last].is_reported_denied || !self.rules.has(Rule::RerunNeedsDenial)
        });
        if client.unsent.is_some() {
            steps.extend([false, true].map(|refreshes_point| Step::Send { refreshes_point }));
        } else if may_run && used_ids < IDS && !self.world.decider.is_restoring {
            steps.push(Step::Run);
        }
        let may_change =
            matches!(self.rules, Rules::Without(Rule::IdIsFixed | Rule::PointIsFixed | Rule::CallIsFixed));
        if may_change && used_ids == 1 && client.unsent.is_none() && client.changed.is_none() {
            steps.push(Step::RepeatChanged);
        }
    }

    pub(super) fn cache_point(&mut self) {
        self.world.client.point = (self.world.decider.position, self.world.is_new_ring);
    }

    pub(super) fn run_function(&mut self) {
        let (world, shape) = (&mut self.world, self.scenario.shape);
        let in_decider = match shape {
            Shape::OneCall | Shape::Participant => Need::Nothing,
            Shape::Condition => Need::Absent,
            Shape::Log | Shape::Transfer => Need::Unchanged(world.decider.data.key),
            Shape::Guard => Need::Lease,
        };
        let in_participant = shape.has_participant().then_some(Need::Unchanged(world.participant.data.key));
        world.client.unsent = Some((in_decider, in_participant));
    }

    /// A refresh right after the run gives the read point of the log. A later one is that of a slow function.
    pub(super) fn send(&mut self, refreshes_point: bool) {
        if refreshes_point {
            self.cache_point();
        }
        let client = &mut self.world.client;
        let Some((in_decider, in_participant)) = client.unsent.take() else { return };
        let (id, (point, is_for_new_ring)) = (client.used_ids, client.point);
        let ticket = Ticket { call: self.scenario.call, id, point };
        client.sent[usize::from(id)] = Some(Request { ticket, is_for_new_ring, in_decider, in_participant });
        client.used_ids += 1;
    }

    pub(super) fn repeat_changed(&mut self) {
        let client = &mut self.world.client;
        let Some(mut request) = client.sent[0] else { return };
        if !self.rules.has(Rule::IdIsFixed) {
            request.ticket.id = client.used_ids;
            client.used_ids += 1;
        } else if !self.rules.has(Rule::PointIsFixed) {
            (request.ticket.point, request.is_for_new_ring) =
                (self.world.decider.position, self.world.is_new_ring);
        } else {
            request.ticket.call = Call::Execute;
        }
        client.changed = Some(request);
    }
}
