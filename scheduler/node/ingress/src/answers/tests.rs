use std::net::IpAddr;

use super::*;

/// A route with a clock. Each request takes 100 ms.
struct Site {
    answers: Answers,
    release: RouteRelease,
    now: Duration,
}

impl Site {
    fn new() -> Self {
        let mut site = Self { answers: Answers::default(), release: RouteRelease::default(), now: MEMORY * 100 };
        site.release();
        site
    }

    fn release(&mut self) {
        self.assign(RouteRelease {
            index: self.release.index + 1,
            version: self.release.version + 1,
            ..RouteRelease::default()
        });
    }

    fn assign(&mut self, release: RouteRelease) {
        self.release = release;
        self.answers.follow(&RouteAssignment { release: Some(release), ..RouteAssignment::default() }, self.now);
    }

    /// `requests`: client, URL and status. `*` in a URL becomes the number of the round.
    fn get(&mut self, rounds: u32, requests: &[(u8, &str, u16)]) {
        for round in 0..rounds {
            for &(client, target, status) in requests {
                self.now += Duration::from_millis(100);
                let client = Some(IpAddr::from([192, 0, 2, client]));
                let visit = Visit::new(client, "GET", &target.replace('*', &round.to_string()));
                self.answers.add(Answer { time: self.now, status, version: self.release.version, visit });
            }
        }
    }

    fn report(&mut self) -> RouteAnswers {
        self.answers.report("shop.test", self.now).unwrap_or_default()
    }
}

type Requests<'r> = &'r [(u8, &'r str, u16)];

#[test]
fn release_is_worse_only_where_the_former_one_has_answered() {
    use Comparison::{Equal, Unknown, Worse};
    let customers: Requests<'_> = &[(1, "/item/*", 200), (2, "/item/*", 200), (3, "/item/*", 200)];
    let cases: &[(&str, Requests<'_>, Requests<'_>, Comparison)] = &[
        ("all fails", &[(1, "/buy", 200)], &[(1, "/buy", 500)], Worse),
        ("all fails, with other IDs", &[(1, "/buy?n=1*", 200)], &[(1, "/buy?n=2*", 502)], Worse),
        ("half fails", &[(1, "/buy", 200)], &[(1, "/buy", 500), (1, "/buy", 200)], Worse),
        ("one page fails", &[(1, "/", 200), (1, "/buy", 200)], &[(1, "/", 200), (1, "/buy", 500)], Worse),
        ("new customers fail", customers, &[(4, "/item/*", 500), (5, "/item/*", 500), (6, "/item/*", 500)], Worse),
        ("no former request", &[], &[(1, "/buy", 500)], Unknown),
        ("a page that failed before", &[(1, "/", 200), (9, "/crash", 500)], &[(9, "/crash", 500)], Equal),
        ("a page that is not known", &[(1, "/", 200)], &[(1, "/", 200), (1, "/crash", 500)], Equal),
        ("a page that was missing", &[(1, "/", 200), (9, "/x", 404)], &[(9, "/x", 500)], Equal),
        ("another query", &[(1, "/buy", 200)], &[(1, "/buy?id=bad", 500)], Equal),
        ("a stranger's ID", customers, &[(9, "/item/999", 500)], Equal),
        ("a customer's ID", customers, &[(1, "/item/999", 500), (2, "/item/*", 200)], Equal),
        ("an ID behind a balancer", &[(1, "/item/1", 200)], &[(1, "/item/1", 200), (1, "/item/999", 500)], Equal),
        ("a stranger's body", &[(1, "/buy", 200), (1, "/buy", 500)], &[(1, "/buy", 500)], Equal),
        ("a stranger's other ID", &[(9, "/item?1", 200)], &[(9, "/item?99999", 500)], Equal),
        ("an unknown method", &[(1, "/buy", 200)], &[(1, "/buy", 501)], Equal),
    ];
    for &(name, former, present, expected) in cases {
        let mut site = Site::new();
        site.get(30, former);
        site.release();
        site.get(30, present);
        assert_eq!(site.report().comparison, expected, "{name}");
    }
}

#[test]
fn few_or_passing_errors_prove_nothing() {
    let mut site = Site::new();
    site.get(1, &[(1, "/buy", 200)]);
    site.release();
    site.get(9, &[(1, "/buy", 500)]);
    assert_eq!(site.report().comparison, Comparison::Doubtful);
    site.get(20, &[(1, "/buy", 200)]);
    assert_eq!(site.report().comparison, Comparison::Equal);
    site.now += MEMORY;
    assert_eq!(site.answers.report("shop.test", site.now), None);
}

#[test]
fn former_release_counts_as_it_was_at_its_end() {
    for (old_errors, last_errors, expected) in [(1, 0, Comparison::Worse), (0, 5, Comparison::Equal)] {
        let mut site = Site::new();
        site.get(old_errors, &[(1, "/buy", 500)]);
        site.get(1000, &[(1, "/buy", 200)]);
        site.get(last_errors, &[(1, "/buy", 500)]);
        site.release();
        site.get(30, &[(1, "/buy", 500)]);
        let report = site.report();
        assert_eq!((report.comparison, report.culprit.is_some()), (expected, expected == Comparison::Worse));
    }
}

#[test]
fn errors_count_a_while_after_the_other_services_are_ready() {
    let mut site = Site::new();
    site.get(30, &[(1, "/buy", 200)]);
    site.assign(RouteRelease { index: 2, is_incomplete: true, ..site.release });
    site.get(200, &[(1, "/buy", 500)]);
    assert_eq!((site.report().comparison, site.report().error_percent), (Comparison::Equal, None));
    site.assign(RouteRelease { is_incomplete: false, ..site.release });
    site.get(90, &[(1, "/buy", 500)]);
    site.assign(RouteRelease { others_started_at: site.now.as_secs(), ..site.release });
    site.get(90, &[(1, "/buy", 500)]);
    assert_eq!(site.report().comparison, Comparison::Doubtful);
    site.get(30, &[(1, "/buy", 500)]);
    assert_eq!(site.report().comparison, Comparison::Worse);
}

#[test]
fn release_that_was_taken_back_and_crawler_excuse_nothing() {
    let mut site = Site::new();
    site.get(30, &[(1, "/buy", 200)]);
    for number in 0..4 * MAX_KINDS {
        let letters: String = number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect();
        site.get(1, &[(9, &format!("/{letters}"), 200)]);
        assert!(site.answers.present.len() <= MAX_KINDS);
    }
    for _ in 0..2 {
        site.release();
        site.get(30, &[(1, "/buy", 500)]);
        assert_eq!(site.report().comparison, Comparison::Worse);
        site.assign(RouteRelease { index: site.release.index + 1, is_way_back: true, ..site.release });
    }
}

#[test]
fn fix_that_changes_nothing_is_not_worse_and_leaves_the_blame() {
    let mut site = Site::new();
    site.get(30, &[(1, "/buy", 200)]);
    let mut judge = |status| {
        site.release();
        site.report();
        site.get(30, &[(1, "/buy", status)]);
        let report = site.report();
        (report.comparison, report.culprit)
    };
    let expected = [(Comparison::Worse, Some(2)), (Comparison::Equal, Some(2)), (Comparison::Equal, None)];
    assert_eq!([500, 500, 200].map(&mut judge), expected);
}

#[test]
fn high_share_of_errors_begins_at_once_and_ends_with_a_good_window() {
    let mut site = Site::new();
    site.get(9, &[(1, "/", 500), (1, "/", 200)]);
    assert_eq!(site.report().error_percent, None);
    site.get(1, &[(1, "/", 200), (1, "/", 500)]);
    let first = site.report();
    assert_eq!(first.error_percent, Some(50));
    site.get(100, &[(1, "/", 500)]);
    assert_eq!(site.report(), first);
    site.get(600, &[(1, "/", 200)]);
    assert_eq!(site.report(), RouteAnswers::default());
}

#[test]
fn late_errors_are_over_with_good_answers_and_not_with_time() {
    let mut site = Site::new();
    site.get(30, &[(1, "/buy", 200)]);
    site.release();
    site.now += MEMORY;
    site.get(15, &[(1, "/buy", 500)]);
    assert_eq!(site.report().comparison, Comparison::Worse);

    site.now += MEMORY;
    assert_eq!(site.report().comparison, Comparison::Unknown);
    site.get(20, &[(1, "/buy", 200)]);
    assert_eq!(site.report().comparison, Comparison::Equal);
}
