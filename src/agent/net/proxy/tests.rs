use tokio::io::AsyncReadExt;
use trialnet_testutil::{HANG_GUARD, reserve_port, step_clock};

use super::*;

const LIMIT: Duration = HANG_GUARD.duration();

fn id() -> LinkId {
    LinkId {
        from: "a".into(),
        to: "b".into(),
        port: "p2p".to_owned(),
    }
}

/// Returns a link to a new listener, the listener, and the link's address.
async fn link() -> (Links, TcpListener, SocketAddr) {
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (links, listen) = link_to(target.local_addr().unwrap());
    (links, target, listen)
}

/// Returns a link to `target`, and the link's address.
fn link_to(target: SocketAddr) -> (Links, SocketAddr) {
    let (_reserved, listen) = reserve_port();
    let mut links = Links::new(Handle::current());
    links
        .open(LinkDef {
            link: id(),
            listen,
            target,
            advertised: None,
            source: None,
            throughput_probe: None,
        })
        .unwrap();
    (links, listen)
}

async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(LIMIT, future)
        .await
        .unwrap_or_else(|_| panic!("{what}: timed out after {LIMIT:?}"))
}

#[tokio::test]
async fn data_and_eof_are_forwarded_in_both_directions() {
    let (_links, target, listen) = link().await;
    let mut client = TcpStream::connect(listen).await.unwrap();
    let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
    let sent: Vec<u8> = (0..3_000_000u32).map(|n| n as u8).collect();
    let expected = sent.clone();
    let writer = tokio::spawn(async move {
        client.write_all(&sent).await.unwrap();
        client.shutdown().await.unwrap();
        let mut back = Vec::new();
        client.read_to_end(&mut back).await.unwrap();
        back
    });
    let mut got = Vec::new();
    with_timeout("all bytes", server.read_to_end(&mut got)).await.unwrap();
    assert!(got == expected, "the data was altered in transit");
    server.write_all(b"thanks").await.unwrap();
    drop(server);
    assert_eq!(with_timeout("the response", writer).await.unwrap(), b"thanks");
}

#[tokio::test(start_paused = true)]
async fn cut_stalls_open_and_new_connections_until_cleared() {
    step_clock();
    let (links, target, listen) = link().await;
    let mut open = TcpStream::connect(listen).await.unwrap();
    let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
    open.write_all(b"1").await.unwrap();
    assert_eq!(with_timeout("a byte", server.read_u8()).await.unwrap(), b'1');

    links.set(|_, _| Shape {
        cut: true,
        ..Shape::default()
    });
    assert_eq!(links.shaped_count(), 1);
    open.write_all(b"2").await.unwrap();
    server.write_all(b"3").await.unwrap();
    let mut new = TcpStream::connect(listen).await.unwrap();
    new.write_all(b"4").await.unwrap();
    let mut byte = [0; 1];
    tokio::select! {
        _ = server.read_u8() => panic!("the cut let a byte through"),
        _ = open.read_u8() => panic!("the cut let a byte back"),
        _ = target.accept() => panic!("the cut let a connection through"),
        _ = new.read(&mut byte) => panic!("the new connection was closed"),
        () = tokio::time::sleep(Duration::from_millis(100)) => {}
    }

    links.clear_faults();
    assert_eq!(with_timeout("held byte", server.read_u8()).await.unwrap(), b'2');
    assert_eq!(with_timeout("held byte back", open.read_u8()).await.unwrap(), b'3');
    let (mut second, _) = with_timeout("held connection", target.accept()).await.unwrap();
    assert_eq!(with_timeout("early byte", second.read_u8()).await.unwrap(), b'4');
}

#[tokio::test(start_paused = true)]
async fn delay_is_at_least_the_configured_minimum_and_preserves_order() {
    step_clock();
    let (links, target, listen) = link().await;
    let mut client = TcpStream::connect(listen).await.unwrap();
    let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
    links.set(|_, _| Shape {
        cut: false,
        latency: Ms(60),
        jitter: Ms(20),
        ..Shape::default()
    });
    let began = Instant::now();
    for n in 0..50 {
        client.write_u8(n).await.unwrap();
        tokio::task::yield_now().await;
    }
    for n in 0..50 {
        assert_eq!(with_timeout("a delayed byte", server.read_u8()).await.unwrap(), n);
        assert!(
            began.elapsed() >= Duration::from_millis(40),
            "arrived after {:?}",
            began.elapsed()
        );
    }
    let began = Instant::now();
    server.write_u8(9).await.unwrap();
    assert_eq!(
        with_timeout("the reverse direction", client.read_u8()).await.unwrap(),
        9
    );
    assert!(began.elapsed() >= Duration::from_millis(39));
    // A new connection takes a round trip.
    let began = Instant::now();
    let mut new = TcpStream::connect(listen).await.unwrap();
    let (mut second, _) = with_timeout("accept", target.accept()).await.unwrap();
    second.write_u8(1).await.unwrap();
    with_timeout("first byte", new.read_u8()).await.unwrap();
    assert!(began.elapsed() >= Duration::from_millis(80));
}

#[tokio::test(start_paused = true)]
async fn removing_a_delay_releases_queued_data() {
    step_clock();
    let (links, target, listen) = link().await;
    let mut client = TcpStream::connect(listen).await.unwrap();
    let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
    links.set(|_, _| Shape {
        latency: Ms::secs(3600),
        ..Shape::default()
    });
    client.write_u8(7).await.unwrap();
    tokio::select! {
        _ = server.read_u8() => panic!("it was not delayed"),
        () = tokio::time::sleep(Duration::from_millis(50)) => {}
    }
    links.clear_faults();
    assert_eq!(with_timeout("the released byte", server.read_u8()).await.unwrap(), 7);
}

/// Returns two links, one dialed by each node, with their listeners and addresses.
async fn link_pair() -> (Links, [(TcpListener, SocketAddr); 2]) {
    let (mut links, target, listen) = link().await;
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_reserved, back) = reserve_port();
    let LinkId { from, to, port } = id();
    links
        .open(LinkDef {
            link: LinkId {
                from: to,
                to: from,
                port,
            },
            listen: back,
            target: other.local_addr().unwrap(),
            advertised: None,
            source: None,
            throughput_probe: None,
        })
        .unwrap();
    (links, [(target, listen), (other, back)])
}

const RATE: u64 = 4_000_000;

/// Sends half a second of data at `RATE` from `a` to `b`, split across both links, and returns the elapsed time.
async fn timed_transfer(endpoints: &[(TcpListener, SocketAddr); 2]) -> Duration {
    const HALF: usize = RATE as usize / 8 / 4;
    let [(target, listen), (other, back)] = endpoints;
    let mut there = TcpStream::connect(*listen).await.unwrap();
    let (mut b, _) = with_timeout("accept", target.accept()).await.unwrap();
    let mut b_dials = TcpStream::connect(*back).await.unwrap();
    let (mut a, _) = with_timeout("accept", other.accept()).await.unwrap();
    let began = Instant::now();
    let sending = async { tokio::try_join!(there.write_all(&[1; HALF]), a.write_all(&[2; HALF])).unwrap() };
    let (mut one, mut two) = (vec![0; HALF], vec![0; HALF]);
    let receiving = async { tokio::try_join!(b.read_exact(&mut one), b_dials.read_exact(&mut two)).unwrap() };
    with_timeout("all bytes", async { tokio::join!(sending, receiving) }).await;
    assert!(one.iter().all(|byte| *byte == 1) && two.iter().all(|byte| *byte == 2));
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn rate_limit_is_shared_by_both_links_and_applies_to_one_direction() {
    step_clock();
    let (links, endpoints) = link_pair().await;
    let limited = |link: &LinkId, from: &str, rate: u64| {
        let rate = Some(rate);
        let there = link.from == from;
        Shape {
            forward_rate: rate.filter(|_| there),
            reverse_rate: rate.filter(|_| !there),
            ..Shape::default()
        }
    };
    // This lower bound holds on a busy host too. The first chunk is paced like the others.
    links.set(|link, _| limited(link, "a", RATE));
    assert!(timed_transfer(&endpoints).await >= Duration::from_millis(500));
    // A limit on the other direction has no effect. At one byte per second the transfer would hit the hang guard.
    links.set(|link, _| limited(link, "b", 8));
    timed_transfer(&endpoints).await;
    // A limit that was removed has no effect either.
    links.set(|link, _| limited(link, "a", 8));
    links.clear_faults();
    timed_transfer(&endpoints).await;
}

#[tokio::test(start_paused = true)]
async fn a_rate_and_a_delay_of_one_link_add_up() {
    step_clock();
    let (links, endpoints) = link_pair().await;
    links.set(|link, _| Shape {
        latency: Ms(300),
        forward_rate: (link.from == "a").then_some(RATE),
        reverse_rate: (link.from == "b").then_some(RATE),
        ..Shape::default()
    });
    assert!(timed_transfer(&endpoints).await >= Duration::from_millis(800));
    // Remove the delay and keep the rate limit.
    links.set(|_, before| Shape {
        latency: Ms(0),
        ..before
    });
    assert!(timed_transfer(&endpoints).await >= Duration::from_millis(500));
}

#[tokio::test(start_paused = true)]
async fn removing_a_rate_limit_releases_queued_data() {
    step_clock();
    let (links, target, listen) = link().await;
    let mut client = TcpStream::connect(listen).await.unwrap();
    let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
    // One byte per second.
    links.set(|_, _| Shape {
        forward_rate: Some(8),
        ..Shape::default()
    });
    client.write_all(&[7; 1000]).await.unwrap();
    tokio::select! {
        _ = server.read_u8() => panic!("the data was not throttled"),
        () = tokio::time::sleep(Duration::from_millis(50)) => {}
    }
    links.clear_faults();
    with_timeout("the queued data", server.read_exact(&mut [0; 1000]))
        .await
        .unwrap();
}

// Only Linux routes all of 127.0.0.0/8 to the loopback interface.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn throughput_probe_is_routed_back_to_itself() {
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_reserved, listen) = reserve_port();
    let [from, to] = [1, 2].map(|last| IpAddr::from([127, 0, 77, last]));
    let mut links = Links::new(Handle::current());
    links
        .open(LinkDef {
            link: id(),
            listen,
            target: target.local_addr().unwrap(),
            advertised: None,
            source: None,
            throughput_probe: Some(ThroughputProbe { from, to }),
        })
        .unwrap();
    let own = TcpListener::bind((to, 0)).await.unwrap();
    let _measures = connect_from(SocketAddr::new(from, own.local_addr().unwrap().port()), listen).await;
    let _node = TcpStream::connect(listen).await.unwrap();
    with_timeout("the probe's connection", own.accept()).await.unwrap();
    with_timeout("the node's connection", target.accept()).await.unwrap();
}

#[cfg(target_os = "linux")]
async fn connect_from(source: SocketAddr, target: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(source).unwrap();
    socket.connect(target).await.unwrap()
}

#[tokio::test]
async fn connection_is_reset_when_the_target_is_down() {
    let (_down, target) = reserve_port();
    let (_links, listen) = link_to(target);
    let mut client = TcpStream::connect(listen).await.unwrap();
    let error = with_timeout("the refusal", client.read_u8()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
}

/// Returns a link to the port of `address` on `host`, and the link's address.
fn named(host: &str, address: SocketAddr) -> (Links, SocketAddr) {
    let (_reserved, listen) = reserve_port();
    let mut links = Links::new(Handle::current());
    let link = SpecLink {
        link: id(),
        listen,
        host: host.to_owned(),
        port: address.port(),
    };
    links.open_named(link).unwrap();
    (links, listen)
}

#[tokio::test(start_paused = true)]
async fn proxy_waits_for_the_target_only_until_first_reached() {
    step_clock();
    let (_target_port, address) = reserve_port();
    let (_links, listen) = named("localhost", address);
    let mut client = TcpStream::connect(listen).await.unwrap();
    client.write_all(b"early").await.unwrap();
    tokio::select! {
        result = client.read_u8() => panic!("the connection was not kept waiting: {result:?}"),
        () = tokio::time::sleep(Duration::from_millis(200)) => {}
    }
    let target = TcpListener::bind(address).await.unwrap();
    let (mut server, _) = with_timeout("the held connection", target.accept()).await.unwrap();
    let mut early = [0; 5];
    with_timeout("the early data", server.read_exact(&mut early))
        .await
        .unwrap();
    assert_eq!(&early, b"early");
    server.write_u8(1).await.unwrap();
    assert_eq!(with_timeout("the response", client.read_u8()).await.unwrap(), 1);
    // From now on, connections are reset while the target is down.
    drop((server, target));
    let mut client = TcpStream::connect(listen).await.unwrap();
    let error = with_timeout("the refusal", client.read_u8()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test(start_paused = true)]
async fn waiting_connection_obeys_cuts_and_is_dropped_on_disconnect() {
    step_clock();
    let (_target_port, address) = reserve_port();
    let (links, listen) = named("127.0.0.1", address);
    drop(TcpStream::connect(listen).await.unwrap());
    let _waits = TcpStream::connect(listen).await.unwrap();
    links.set(|_, _| Shape {
        cut: true,
        ..Shape::default()
    });
    // Let any dials in progress finish.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let target = TcpListener::bind(address).await.unwrap();
    tokio::select! {
        _ = target.accept() => panic!("the cut let a connection through"),
        () = tokio::time::sleep(Duration::from_millis(200)) => {}
    }
    links.clear_faults();
    with_timeout("the waiting connection", target.accept()).await.unwrap();
    tokio::select! {
        _ = target.accept() => panic!("the closed connection was forwarded"),
        () = tokio::time::sleep(Duration::from_millis(200)) => {}
    }
}

#[tokio::test]
async fn delayed_transfer_larger_than_the_buffer_completes() {
    let (links, target, listen) = link().await;
    let mut client = TcpStream::connect(listen).await.unwrap();
    let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
    links.set(|_, _| Shape {
        latency: Ms(20),
        ..Shape::default()
    });
    let writer = tokio::spawn(async move {
        client.write_all(&vec![1; 20 << 20]).await.unwrap();
    });
    let mut got = Vec::new();
    with_timeout("all of it", server.read_to_end(&mut got)).await.unwrap();
    assert_eq!(got.len(), 20 << 20);
    writer.await.unwrap();
}

#[test]
fn queued_bytes_are_counted() {
    let now = Instant::now();
    let mut queued = DelayQueue::default();
    queued.push(now + Duration::from_secs(2), b"abc");
    queued.push(now + Duration::from_secs(1), b"d");
    queued.push(now + Duration::from_secs(3), b"e");
    queued.push(now, b"");
    let dues: Vec<_> = queued.chunks.iter().map(|chunk| (chunk.due - now).as_secs()).collect();
    assert_eq!(dues, [2, 3, 3]);
    assert_eq!(queued.chunks[0].data, b"abcd");
    assert_eq!(queued.bytes, 5 + 3 * CHUNK_OVERHEAD);
    queued.cap_due_times(now + Duration::from_secs(1));
    assert!(
        queued
            .chunks
            .iter()
            .all(|chunk| chunk.due == now + Duration::from_secs(1))
    );
}

#[tokio::test]
async fn a_client_reaches_a_target_that_begins_to_listen_just_after_it_has_connected() {
    let (reserved, address) = reserve_port();
    let (_links, listen) = link_to(address);
    let _client = TcpStream::connect(listen).await.unwrap();
    tokio::time::sleep(REDIAL_INTERVAL).await;
    let target = super::listen(address).unwrap();
    with_timeout("accept", target.accept()).await.unwrap();
    drop(reserved);
}
