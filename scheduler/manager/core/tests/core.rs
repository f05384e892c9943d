//! Tests of the state machine from outside: scripts with their expected output, and random commands with invariants.

#[path = "core/abilities.rs"]
mod abilities;
#[path = "core/admission.rs"]
mod admission;
#[path = "core/announcements.rs"]
mod announcements;
#[path = "core/authority.rs"]
mod authority;
#[path = "core/availability.rs"]
mod availability;
#[path = "core/backup_secrets.rs"]
mod backup_secrets;
#[path = "core/balance.rs"]
mod balance;
#[path = "core/cluster.rs"]
mod cluster;
#[path = "core/completed.rs"]
mod completed;
#[path = "core/data_safety.rs"]
mod data_safety;
#[path = "core/evictions.rs"]
mod evictions;
#[path = "core/faulty.rs"]
mod faulty;
#[path = "core/fleet.rs"]
mod fleet;
#[path = "core/folders.rs"]
mod folders;
#[path = "core/grants.rs"]
mod grants;
#[path = "core/growth.rs"]
mod growth;
#[path = "core/key_samples.rs"]
#[expect(dead_code, reason = "a test of orch-spec reads the keys without samples")]
mod key_samples;
#[path = "core/leases.rs"]
mod leases;
#[path = "core/members.rs"]
mod members;
#[path = "core/object_users.rs"]
mod object_users;
#[path = "core/oracle.rs"]
mod oracle;
#[path = "core/originals.rs"]
mod originals;
#[path = "core/overlaps.rs"]
mod overlaps;
#[path = "core/partial_restores.rs"]
mod partial_restores;
#[path = "core/ports.rs"]
mod ports;
#[path = "core/problems.rs"]
mod problems;
#[path = "core/properties.rs"]
mod properties;
#[path = "core/protection.rs"]
mod protection;
#[path = "core/put.rs"]
mod put;
#[path = "core/recorder.rs"]
mod recorder;
#[path = "core/releases.rs"]
mod releases;
#[path = "core/restart.rs"]
mod restart;
#[path = "core/results.rs"]
mod results;
#[path = "core/reviews.rs"]
mod reviews;
#[path = "core/schedules.rs"]
mod schedules;
#[path = "core/scripts.rs"]
mod scripts;
#[path = "core/selections.rs"]
mod selections;
#[path = "core/situations.rs"]
mod situations;
#[path = "core/stop_order.rs"]
mod stop_order;
#[path = "core/targets.rs"]
mod targets;
#[path = "core/turbulence.rs"]
mod turbulence;
#[path = "core/updates.rs"]
mod updates;
#[path = "core/volumes.rs"]
mod volumes;
#[path = "core/ways_back.rs"]
mod ways_back;
#[path = "core/witness.rs"]
mod witness;
#[path = "core/world.rs"]
mod world;
