//! Frames are read whole and one by one, and within their limit.

use cluster::id::NodeId;
use cluster::mesh::frame::{Frame, FrameError, Hello, MAX_FRAME, read};

fn samples() -> Vec<Frame> {
    let hello = Hello {
        protocol: 1,
        oldest: 1,
        cluster: "c".into(),
        node: NodeId(7),
        advertise: "127.0.0.1:8005".into(),
        probe: false,
    };
    vec![
        Frame::Hello(hello),
        Frame::Ping { sent: 1 },
        Frame::Pong { sent: 1, wall: 2 },
        Frame::Message(vec![1; 99]),
        Frame::Gossip(vec![2; 9]),
        Frame::Revoked,
    ]
}

#[tokio::test]
async fn consecutive_frames_are_read_one_by_one() {
    let bytes: Vec<u8> = samples().iter().flat_map(Frame::encode).collect();
    let mut reader = bytes.as_slice();
    for frame in samples() {
        let read = read(&mut reader, MAX_FRAME)
            .await
            .expect("a frame")
            .expect("there is one");
        assert_eq!(Frame::decode(&read).expect("a frame"), frame);
    }
    assert!(
        read(&mut reader, MAX_FRAME)
            .await
            .expect("the end")
            .is_none()
    );
}

#[tokio::test]
async fn truncated_and_too_large_frames_are_rejected() {
    let whole = Frame::Message(vec![1; 300_000]).encode();
    for cut in [3, 4, 5, 70_000, whole.len() - 1] {
        let end = read(&mut &whole[..cut], MAX_FRAME).await;
        assert!(matches!(end, Err(FrameError::Io(_)) | Ok(None)), "{cut}");
    }
    assert!(matches!(
        read(&mut &whole[..], 1_000).await,
        Err(FrameError::TooLong(_))
    ));
    assert!(matches!(
        read(&mut &[0xff; 64][..], MAX_FRAME).await,
        Err(FrameError::TooLong(_))
    ));
}
