//! Relays the requests of a client that cannot reach another host.
//!
//! The relaying host says who the client is, and the other host authorizes the request as if it had come directly.

use std::time::Duration;

use bytes::Bytes;
use forebay_net::{Handler, PeerInfo, Role};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::frame::Service;
use forebay_wire::relay::{Enclosed, Origin};

use crate::host::Inner;

fn refusal(reason: impl ToString) -> (Vec<u8>, Bytes) {
    (forebay_wire::encode(&ClusterReply::Error(ClusterError::Invalid { reason: reason.to_string() })), Bytes::new())
}

/// The service of a request that may be relayed. Only a mount's requests may, and none that carries a secret, because
/// a relaying host of the previous release may pass it on in clear text.
fn service_of(request: &Enclosed) -> Option<Service> {
    use ClusterRequest as C;
    Service::ALL.into_iter().find(|service| *service as u8 == request.service).filter(|service| match service {
        Service::Meta | Service::Chunk | Service::Lease | Service::Lock | Service::Tier => true,
        Service::Raft => false,
        Service::Cluster => matches!(
            forebay_wire::decode(&request.body),
            Ok(C::Identify
                | C::GetMap { .. }
                | C::CurrentMap
                | C::Status
                | C::Level { .. }
                | C::MountRule { .. }
                | C::Snapshots { .. }
                | C::OpenSession { .. }
                | C::RenewSession { .. }
                | C::KeepSession { .. }
                | C::CloseSession { .. }
                | C::GrantSpace(_)
                | C::ReportLoss { .. }
                | C::ReportActivity(_)
                | C::ReportWaits(_)
                | C::ReportDeduplicated(_))
        ),
    })
}

impl Inner {
    /// Passes a client's request on to the host whose address is `to`.
    pub(crate) async fn relay(
        &self,
        peer: &PeerInfo,
        (to, request): (&str, Enclosed),
        payload: Bytes,
        deadline: Duration,
    ) -> (Vec<u8>, Bytes) {
        let Some(member) = self.member().filter(|it| it.map.get().hosts.iter().any(|host| host.address == to)) else {
            return refusal("that address belongs to no host of this cluster");
        };
        if service_of(&request).is_none() {
            return refusal("this request cannot be relayed: repair the network between this client and that host");
        }
        let PeerInfo { name, addr, version, credential, .. } = peer.clone();
        let origin = Origin { name, address: addr.to_string(), version, credential };
        let answer = member.client.peer(to).forward((origin, request), payload, deadline).await;
        answer.map_or_else(refusal, |answer| (answer.body.into(), answer.payload))
    }

    /// Serves a request that the host `relay` has passed on.
    pub(crate) async fn serve_relayed(
        &self,
        relay: &PeerInfo,
        (origin, request): (Origin, Enclosed),
        payload: Bytes,
        deadline: Duration,
    ) -> (Vec<u8>, Bytes) {
        let Origin { name, address, version, credential } = origin;
        let (Some(service), Ok(addr)) = (service_of(&request), address.parse()) else {
            return refusal("this request cannot be relayed");
        };
        if let Some(Err(reason)) = self.member().map(|member| member.check_peer(relay)) {
            return refusal(reason);
        }
        let client = PeerInfo { role: Role::Client, name, addr, version, credential };
        let (body, payload) = self.handle(&client, service, request.body, payload, deadline).await;
        (forebay_wire::encode(&ClusterReply::Relayed(body.into())), payload)
    }
}
