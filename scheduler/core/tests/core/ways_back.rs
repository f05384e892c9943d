//! What a rollback or a restore must not take back or bring back, also after `down`.

use std::collections::BTreeMap;

use orch_core::security::ClientGrant;
use orch_core::{Answer, Command, DataCommand, Entry, Initiator, RestoreStack, RestoreTarget, UpOptions};
use orch_spec::role::Role;

use crate::fleet::Fleet;
use crate::protection::set_abilities;
use crate::releases::{command, down, fleet, roll_back, running, send, snapshot, undo, up};

#[test]
fn bound_client_cannot_roll_back_to_a_volume_that_was_taken_from_her() {
    let mut fleet = fleet();
    let volume = orch_core::NewVolume { name: "books".to_owned(), ..Default::default() };
    send(&mut fleet, Command::CreateVolume(volume)).expect("it is new");
    up(&mut fleet, "{services: {web: {image: web, volumes: ['books:/b']}}, volumes: {books: {external: true}}}");
    up(&mut fleet, "services: {web: {image: web}}");
    let grant = ClientGrant { role: Role::Deploy, expires_at: 9, created_at: 1, stacks: ["web".to_owned()].into() };
    fleet.state.security.clients.insert("alice".to_owned(), grant);
    let (stack, service) = ("web".to_owned(), "web".to_owned());
    for command in
        [Command::RollbackStack { stack: stack.clone(), release: None }, Command::RollbackService { stack, service }]
    {
        let initiator = Some(Initiator::Client("alice".to_owned()));
        let entry =
            Entry { time_ms: None, now_ms: fleet.clock, nonce: 1, request: None, initiator, goal: None, command };
        let refusal = fleet.state.apply(fleet.state.index + 1, &entry).result.expect_err("it is not hers");
        assert!(refusal.to_string().contains("books"), "{refusal}");
    }
}
