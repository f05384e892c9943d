//! Scenarios that take long: random faults, large images, schedules, upgrades, virtual machines. `tests/long` runs them.

mod consistency;
mod crash;
mod database;
mod days;
mod downgrade;
mod faults;
mod full_disk;
mod histories;
mod interrupted_snapshots;
mod lima;
mod links;
mod marks;
mod matrix;
mod mixed_managers;
mod power_cuts;
mod public;
mod real_programs;
mod schedule;
mod seeded_databases;
mod sequences;
mod upgrade;
mod virtual_machines;
mod year;
