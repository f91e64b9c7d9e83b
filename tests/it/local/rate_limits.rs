//! Rate limits on the links between local nodes.

use super::*;

/// Sends several times more than `rate` allows from one node to another for half a second. Returns the lower and upper
/// bounds of the measured throughput, in bits per second.
async fn measure_throughput(net: &Net, (from, to): (usize, usize), rate: u64) -> (u64, u64) {
    let burst = ProbeBurst {
        count: u32::try_from(4 * rate / 8 / 1000).unwrap(),
        size: 1000 - DATAGRAM_HEADERS,
        spread: Some(Ms(500)),
    };
    let observed = net.local.probe_packets(&[(name(from), name(to))], burst).await.unwrap();
    let bits = u64::from(observed[0].received) * 8 * 1000 * 1000;
    (bits / observed[0].counted.0.max(1), bits / observed[0].took.0.max(1))
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn a_rate_limit_throttles_one_direction_until_reverted() {
    const RATE: u64 = 8_000_000;
    let config = NetConfig {
        nodes: 3,
        links: vec![(0, 1), (1, 2)],
        ..NetConfig::default()
    };
    let net = Net::up(config).await;
    net.wait_for_link(0).await;
    net.wait_for_link(1).await;
    // Throughput never exceeds the limit, and is close to it whenever the proxies get enough CPU.
    let assert_throttled = async |pair| {
        wait_until("throughput is close to the limit", async || {
            let (min, max) = measure_throughput(&net, pair, RATE).await;
            assert!(min <= RATE * 11 / 10, "measured {min} bit/s with a limit of {RATE}");
            max >= RATE * 7 / 10
        })
        .await;
    };
    let assert_unthrottled = async |pair| {
        let free = async || measure_throughput(&net, pair, RATE).await.0 > RATE * 3 / 2;
        wait_until("throughput exceeds the limit", free).await;
    };
    assert_unthrottled((0, 1)).await;
    let rate_limit = |from, to| PacketShape {
        from: name(from),
        to: name(to),
        loss: 0.0,
        rate: Some(RATE),
        anomalies: [].into(),
    };
    // The limit applies regardless of which node dialed.
    let limits = [rate_limit(0, 1), rate_limit(2, 1)];
    net.set_links(&[], &limits).await.unwrap();
    for (pair, throttled) in [((0, 1), true), ((1, 0), false), ((2, 1), true), ((1, 2), false)] {
        if throttled {
            assert_throttled(pair).await
        } else {
            assert_unthrottled(pair).await
        }
    }
    // Adding and removing a delay on the same link does not affect the limit.
    let slow = LinkShape {
        link: net.links[0].clone(),
        cut: false,
        latency: Ms(100),
        jitter: Ms(20),
        drops: false,
    };
    net.set_links(&[slow], &limits).await.unwrap();
    assert_throttled((0, 1)).await;
    let observed = net.local.probe_links(&net.links, Ms::secs(60).into()).await.unwrap();
    assert!(observed[0].first_byte.unwrap() >= Ms(160), "{observed:?}");
    net.set_links(&[], &limits).await.unwrap();
    assert_throttled((0, 1)).await;
    net.set_links(&[], &[]).await.unwrap();
    assert_unthrottled((0, 1)).await;

    let lossy = PacketShape {
        loss: 0.5,
        ..rate_limit(0, 1)
    };
    assert_eq!(code_of(net.set_links(&[], &[lossy]).await), "infra/unsupported");
    assert_eq!(code_of(net.set_links(&[], &[rate_limit(0, 2)]).await), "infra/io");
    net.down().await;
}
