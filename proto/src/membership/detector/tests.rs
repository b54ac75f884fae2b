use super::*;

#[test]
fn phi_matches_reference_values() {
    let table = [
        (0.0, 0.0, 10.0, 2f64.log10()),
        (6.0, 0.0, 10.0, 0.562054),
        (15.0, 0.0, 10.0, 1.174269),
        (20.0, 0.0, 10.0, 1.642828),
        (25.0, 0.0, 10.0, 2.216071),
        (35.0, 0.0, 10.0, 3.742445),
        (40.0, 0.0, 10.0, 4.736695),
        (22.0, 20.0, 3.0, 0.597950),
        (10.0, 0.0, 1.0, 37.584713),
        (-25.0, 0.0, 1.0, 0.0),
        (1200.0, 1000.0, 100.0, 1.642828),
        (1400.0, 1000.0, 100.0, 4.736695),
        (1600.0, 1000.0, 100.0, 10.782601),
        (1700.0, 1000.0, 100.0, 15.368526),
        (1100.0, 1000.0, 500.0, 0.376074),
        (1100.0, 1000.0, 100.0, 0.799508),
    ];
    for (silence, expected, deviation, golden) in table {
        let phi = phi(silence, expected, deviation);
        assert!((phi - golden).abs() < 6e-7, "phi({silence}, {expected}, {deviation}) = {phi}");
    }
}

#[test]
fn extreme_phi_is_infinite_or_zero_and_never_nan() {
    assert_eq!(phi(22.0, 0.0, 1.0), f64::INFINITY);
    assert_eq!(phi(1e18, 0.0, 1.0), f64::INFINITY);
    assert_eq!(phi(-1e18, 0.0, 1.0), 0.0);
}

#[test]
fn phi_grows_with_silence() {
    let phis = (-300..=300).map(|y| phi(f64::from(y) / 15.0, 0.0, 1.0));
    assert!(phis.is_sorted());
}

#[test]
fn deviations_at_threshold_match_reference_values() {
    for (threshold, golden) in [(3.0, 3.0589), (8.0, 5.2260), (10.0, 5.7990), (12.0, 6.2921)] {
        let y = deviations_at_threshold(threshold);
        assert!((y - golden).abs() < 6e-5, "{y} for {threshold}");
        assert!((phi(y, 0.0, 1.0) - threshold).abs() < 1e-6);
    }
}

#[test]
fn detection_times_match_reference_values() {
    let members = PhiSettings::default();
    assert_eq!(members.detection_time().as_millis(), 4_522);
    assert_eq!(members.first_detection_time().as_millis(), 5_306);
    let pause = Duration::from_secs(10);
    let watch = PhiSettings { threshold: 10.0, acceptable_pause: pause, ..members };
    assert_eq!(watch.detection_time().as_millis(), 11_579);
    assert_eq!(watch.first_detection_time().as_millis(), 12_449);
}

#[test]
fn history_computes_population_mean_and_deviation() {
    let mut history = History::new(size(1_000));
    for interval in [100, 200, 125, 340, 130] {
        history.push(Duration::from_millis(interval));
    }
    assert_eq!(history.mean(), 179.0);
    assert!((history.deviation().powi(2) - 7_584.0).abs() < 1e-6);
}

#[test]
fn full_history_evicts_oldest_interval() {
    let mut history = History::new(size(3));
    let golden = [(90, 100.0, 66.6667), (140, 113.3333, 422.2222), (80, 103.3333, 688.8889)];
    history.push(Duration::from_millis(100));
    history.push(Duration::from_millis(110));
    for (interval, mean, variance) in golden {
        history.push(Duration::from_millis(interval));
        assert!((history.mean() - mean).abs() < 6e-5, "{}", history.mean());
        assert!((history.deviation().powi(2) - variance).abs() < 6e-5);
    }
}

#[test]
fn peer_with_regular_heartbeats_is_suspected_at_predicted_time() {
    let mut detector = phi_detector();
    let start = Instant::now();
    let last = replay_heartbeats(&mut detector, start, (0..=300).map(|beat| beat * 1_000));
    let silence = first_suspicion(&detector, last);
    let predicted = PhiSettings::default().detection_time();
    assert!(silence.abs_diff(predicted) < Duration::from_millis(30), "{silence:?}");
}

#[test]
fn peer_with_single_heartbeat_is_suspected_at_predicted_time() {
    let mut detector = phi_detector();
    let start = Instant::now();
    let last = replay_heartbeats(&mut detector, start, [0]);
    assert_eq!(first_suspicion(&detector, last), Duration::from_millis(5_307));
}

#[test]
fn peer_with_irregular_heartbeats_is_not_suspected() {
    let recorded = [
        0, 1_003, 1_998, 3_010, 4_001, 5_250, 6_020, 7_004, 9_950, 9_951, 10_420, 11_003, 12_010,
        14_300, 14_301, 15_002, 16_011, 19_600, 19_601, 19_602, 20_010, 21_005,
    ];
    let mut detector = phi_detector();
    let start = Instant::now();
    for arrival in recorded {
        let now = start + Duration::from_millis(arrival);
        assert!(detector.is_available(now), "suspected before {arrival}");
        detector.heartbeat(now);
    }
    let silence = first_suspicion(&detector, start + Duration::from_millis(21_005));
    // Detection is slower than after regular heartbeats, because the history contains late
    // heartbeats.
    assert!(silence > Duration::from_secs(5) && silence < Duration::from_secs(10), "{silence:?}");
}

#[test]
fn outage_does_not_delay_next_detection() {
    let mut detector = phi_detector();
    let start = Instant::now();
    let last = replay_heartbeats(&mut detector, start, (0..100).map(|beat| beat * 1_000));
    let before = first_suspicion(&detector, last);
    let recovered_at = last + Duration::from_secs(600);
    assert!(!detector.is_available(recovered_at));
    detector.heartbeat(recovered_at);
    assert!(detector.is_available(recovered_at));
    assert_eq!(first_suspicion(&detector, recovered_at), before);
}

#[test]
fn traffic_ends_silence_without_changing_interval_history() {
    let mut detector = phi_detector();
    let start = Instant::now();
    let last = replay_heartbeats(&mut detector, start, (0..100).map(|beat| beat * 1_000));
    let usual = first_suspicion(&detector, last);
    for step in 1..900 {
        detector.traffic(last + Duration::from_millis(step));
    }
    let last_traffic = last + Duration::from_millis(899);
    assert_eq!(first_suspicion(&detector, last_traffic), usual);
    detector.heartbeat(last + Duration::from_secs(1));
    let silence = first_suspicion(&detector, last + Duration::from_secs(1));
    assert!(silence.abs_diff(usual) < Duration::from_millis(5), "{silence:?}");
}

#[test]
fn traffic_before_first_heartbeat_does_not_start_monitoring() {
    let now = Instant::now();
    let much_later = now + Duration::from_secs(1_000_000);
    for mut detector in all_detectors() {
        detector.traffic(now);
        assert!(!detector.is_monitoring());
        assert!(detector.is_available(much_later));
        assert_eq!(detector.suspicion(much_later), 0.0);
    }
}

#[test]
fn deadline_detector_suspects_exactly_at_limit() {
    let start = Instant::now();
    let mut detector = Deadline::new(Duration::from_secs(3), Duration::from_secs(10));
    detector.heartbeat(start);
    assert!(detector.is_available(start + Duration::from_nanos(12_999_999_999)));
    assert!(!detector.is_available(start + Duration::from_secs(13)));
    assert_eq!(detector.suspicion(start + Duration::from_secs(13)), 1.0);
    detector.traffic(start + Duration::from_secs(20));
    assert!(detector.is_available(start + Duration::from_secs(32)));
}

#[test]
fn out_of_order_times_are_ignored() {
    let start = Instant::now();
    let later = start + Duration::from_secs(60);
    let latest = start + Duration::from_secs(61);
    for mut detector in all_detectors() {
        detector.heartbeat(later);
        detector.heartbeat(latest);
        let known = format!("{detector:?}");
        detector.heartbeat(start);
        detector.traffic(start);
        assert_eq!(format!("{detector:?}"), known);
        assert_eq!(detector.suspicion(start), detector.suspicion(latest));
        assert!(detector.is_available(start));
    }
}

#[test]
fn fresh_detector_keeps_settings_without_history() {
    let start = Instant::now();
    for mut detector in all_detectors() {
        let untouched = format!("{detector:?}");
        detector.heartbeat(start);
        assert_ne!(format!("{detector:?}"), untouched);
        assert_eq!(format!("{:?}", detector.fresh()), untouched);
    }
}

#[test]
fn settings_out_of_range_neither_panic_nor_give_nan() {
    let start = Instant::now();
    for threshold in [f64::NAN, f64::NEG_INFINITY, -1.0, 0.0, f64::INFINITY] {
        for time in [Duration::ZERO, Duration::MAX] {
            let settings = PhiSettings {
                threshold,
                max_samples: NonZeroUsize::MIN,
                min_deviation: time,
                acceptable_pause: time,
                first_estimate: time,
            };
            assert!(settings.detection_time() <= settings.first_detection_time());
            let mut detector = PhiAccrual::new(settings);
            for seconds in [0, 0, 1, 100_000_000] {
                detector.heartbeat(start + Duration::from_secs(seconds));
                assert!(!detector.suspicion(start + Duration::from_secs(200)).is_nan());
            }
        }
    }
}

fn all_detectors() -> [Box<dyn FailureDetector>; 2] {
    let second = Duration::from_secs(1);
    [Box::new(phi_detector()), Box::new(Deadline::new(second, second))]
}

fn phi_detector() -> PhiAccrual {
    PhiAccrual::new(PhiSettings::default())
}

fn size(samples: usize) -> NonZeroUsize {
    NonZeroUsize::new(samples).unwrap()
}

/// Replays heartbeat arrival times, given in milliseconds after `start`, and returns the last
/// arrival.
fn replay_heartbeats(
    detector: &mut PhiAccrual,
    start: Instant,
    recorded: impl IntoIterator<Item = u64>,
) -> Instant {
    let mut last = start;
    for arrival in recorded {
        last = start + Duration::from_millis(arrival);
        detector.heartbeat(last);
    }
    last
}

/// Returns the shortest silence, in whole milliseconds, after which the detector suspects the peer.
fn first_suspicion(detector: &PhiAccrual, last: Instant) -> Duration {
    let mut silences = (0..100_000).map(Duration::from_millis);
    silences.find(|silence| !detector.is_available(last + *silence)).unwrap()
}
