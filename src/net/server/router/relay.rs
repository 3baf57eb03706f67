//! Requests that go through a third node, because the link between two nodes is cut.

use super::Router;
use crate::logic::ids::NodeId;
use crate::messages::client::{Request, Response, ServerError};
use crate::net::outbound::Outbound;

/// The number of relayed requests whose responses are expected. Beyond it, the oldest one counts as lost.
const MAX_RELAYED: usize = 16_384;

impl Router {
    /// Forwards the request of another node to `to`. The response goes to `sender`.
    pub(in crate::net) fn relay(&self, to: NodeId, request: Request, sender: &Outbound) {
        let senders_id = request.id;
        if let Some(link) = self.outbound(to).filter(Outbound::is_connected) {
            let mut asked = self.asked.lock();
            asked.last_id += 1;
            let id = asked.last_id;
            if link.try_send(Request { id, ..request }).is_ok() {
                asked.relayed.insert(id, (sender.clone(), senders_id));
                if asked.relayed.len() > MAX_RELAYED {
                    asked.relayed.pop_first();
                }
                return;
            }
        }
        // If the sender has gone, it needs no answer.
        let _ = sender
            .try_send(Response { id: senders_id, result: Err(ServerError::NotLeader { leader: None }) });
    }

    /// Passes on the response to a relayed request. Returns any other response.
    pub(super) fn return_relayed(&self, response: Response) -> Option<Response> {
        let relayed = self.asked.lock().relayed.remove(&response.id);
        let Some((sender, id)) = relayed else { return Some(response) };
        // The sender repeats a step whose response is lost.
        let _ = sender.try_send(Response { id, ..response });
        None
    }
}
