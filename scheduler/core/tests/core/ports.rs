//! Where the ports that every node publishes lead while services change.

use orch_core::{Command, Down, NodeState};

use crate::cluster::up;
use crate::fleet::Fleet;

#[test]
fn subnet_is_not_reused_while_a_silent_node_may_send_requests_to_it() {
    let mut fleet = Fleet::new(2);
    let deploy_again = |fleet: &mut Fleet| {
        let _ = fleet.apply(Command::RemoveStack(Down { stack: "web".to_owned(), ..Down::default() }));
        fleet.settle();
        up(fleet, "services: {app: {image: app, ports: ['83:80']}}");
        fleet.state.networks[&"web_default".into()].pool4.as_ref().unwrap().subnet.to_string()
    };
    assert_eq!([deploy_again(&mut fleet), deploy_again(&mut fleet)], ["10.210.0.0/24"; 2]);
    for (state, subnet) in [(NodeState::Down, "10.210.1.0/24"), (NodeState::Ready, "10.210.0.0/24")] {
        fleet.hosts.get_mut(&"n2".into()).unwrap().linked = state == NodeState::Ready;
        fleet.observe("n2", state);
        fleet.settle();
        assert_eq!(deploy_again(&mut fleet), subnet);
    }
}
