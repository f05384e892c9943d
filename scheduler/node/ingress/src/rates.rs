//! `rate_limit`: counts the requests of each client of a route, in a table of a fixed size.
//!
//! This is the generic cell rate algorithm. One time for each client says when it has its whole allowance again.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use orch_spec::ingress::{RateLimit, Route};
use parking_lot::Mutex;

use crate::clients::client_of;

/// More than a host has workers that would wait for each other.
const SHARDS: usize = 64;
/// A hash table of 2048 places takes so many without growing. All shards together have about 4 MB.
const CLIENTS_OF_SHARD: usize = 1792;

/// The clients of all routes. They outlive a table of routes.
pub(crate) struct Rates {
    shards: [Mutex<HashMap<u64, Usage>>; SHARDS],
    /// Has a secret key, so that no client can choose to share the count of another.
    hasher: RandomState,
}

#[derive(Clone, Copy)]
struct Usage {
    /// When the client has its whole allowance again.
    ends: Instant,
    /// That of its limit, in seconds.
    period: f32,
}

impl Usage {
    /// The used part of the allowance, from 0 to 1.
    fn share(self, now: Instant) -> f32 {
        self.ends.saturating_duration_since(now).as_secs_f32() / self.period
    }
}

impl Rates {
    pub(crate) fn new() -> Self {
        Self { shards: std::array::from_fn(|_| Mutex::default()), hasher: RandomState::new() }
    }

    /// Counts a request. One beyond the limit does not count, and the error says when the next one would pass.
    pub(crate) fn take(&self, route: &Route, limit: RateLimit, client: IpAddr, now: Instant) -> Result<(), Duration> {
        let key = self.hasher.hash_one((route.place(), limit, client_of(client)));
        let mut shard = self.shards[usize::from(key.to_le_bytes()[0]) % SHARDS].lock();

        let known = shard.get(&key).copied();
        let ends = known.map_or(now, |usage| usage.ends.max(now)) + limit.interval();
        let excess = (ends - now).saturating_sub(limit.period());
        if !excess.is_zero() {
            return Err(excess);
        }

        if known.is_none() && shard.len() >= CLIENTS_OF_SHARD {
            make_room(&mut shard, now);
        }
        shard.insert(key, Usage { ends, period: limit.period().as_secs_f32() });
        Ok(())
    }
}

/// Forgets the half of the clients that have used the least. So a flood from many addresses refuses no new client, and frees none that is
/// at its limit.
fn make_room(shard: &mut HashMap<u64, Usage>, now: Instant) {
    let mut clients: Vec<_> = shard.drain().collect();
    let half = clients.len() / 2;
    clients.select_nth_unstable_by(half, |(_, one), (_, other)| other.share(now).total_cmp(&one.share(now)));
    shard.extend(clients.into_iter().take(half));
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn route(path: &str) -> Route {
        Route { host: "a.test".to_owned(), path: path.to_owned(), ..Route::default() }
    }

    #[test]
    fn client_has_its_allowance_at_once_and_gets_it_back_evenly() {
        let (rates, start) = (Rates::new(), Instant::now());
        let take = |path: &str, client: &str, second: u64| {
            let now = start + Duration::from_secs(second);
            rates
                .take(&route(path), "3/m".parse().unwrap(), client.parse().unwrap(), now)
                .map_err(|wait| wait.as_secs())
        };

        assert_eq!([0; 4].map(|second| take("/", "2001:db8::1", second)), [Ok(()), Ok(()), Ok(()), Err(20)]);
        assert_eq!(take("/", "2001:db8::2", 5), Err(15), "one customer has a whole /64");
        assert_eq!([take("/", "2001:db8:1::1", 5), take("/api", "2001:db8::1", 5)], [Ok(()); 2]);
        assert_eq!([20, 20].map(|second| take("/", "2001:db8::1", second)), [Ok(()), Err(20)]);
        assert_eq!([900; 4].map(|second| take("/", "2001:db8::1", second)), [Ok(()), Ok(()), Ok(()), Err(20)]);
    }

    #[test]
    fn flood_from_many_addresses_neither_grows_the_table_nor_frees_a_client_at_its_limit() {
        let (rates, now, route) = (Rates::new(), Instant::now(), route("/"));
        let take = |client: u32| rates.take(&route, "3/h".parse().unwrap(), Ipv4Addr::from_bits(client).into(), now);
        while take(0).is_ok() {}

        assert!((1..300_000).all(|client| take(client).is_ok()));
        assert!(take(0).is_err());
        assert!(rates.shards.iter().all(|shard| shard.lock().capacity() <= CLIENTS_OF_SHARD));
    }
}
