//! A connection between two processes of a node. All calls block.
//!
//! A message is JSON, preceded by its length as 32 bits in big-endian order. A file descriptor is
//! attached to a byte of its own, so there is no limit on how many follow a message.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use rustix::io::retry_on_intr;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

#[derive(Clone)]
pub struct ProcessChannel(Arc<UnixStream>);

impl ProcessChannel {
    /// Prepares a command of `program` that has the other end as its standard input.
    pub fn to_command(program: &Path, subcommand: &str) -> io::Result<(Self, Command)> {
        let (own, other) = UnixStream::pair()?;

        let mut command = Command::new(program);
        command
            .arg0(std::env::args_os().next().unwrap_or_default())
            .arg(subcommand)
            .stdin(OwnedFd::from(other));
        Ok((Self(Arc::new(own)), command))
    }

    /// Takes the channel away from standard input, where child processes would inherit it.
    pub fn from_stdin() -> io::Result<Self> {
        let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        if stream.local_addr().is_err() {
            return Err(io::Error::other(
                "only a node can run this command; use the command upgrade",
            ));
        }

        nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
        Ok(Self(Arc::new(stream)))
    }

    pub fn send(&self, message: &impl Serialize) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let length = u32::try_from(text.len()).map_err(io::Error::other)?;

        let mut stream = &*self.0;
        stream.write_all(&length.to_be_bytes())?;
        stream.write_all(&text)
    }

    pub fn receive<T: DeserializeOwned>(&self) -> io::Result<T> {
        let (mut stream, mut length) = (&*self.0, [0; 4]);
        stream.read_exact(&mut length)?;

        // Reading any further would discard the descriptors that follow.
        let mut text = Vec::new();
        let length = u32::from_be_bytes(length).into();
        stream.take(length).read_to_end(&mut text)?;
        Ok(serde_json::from_slice(&text)?)
    }

    pub fn send_descriptor(&self, descriptor: impl AsFd) -> io::Result<()> {
        let descriptors = [descriptor.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut attached = SendAncillaryBuffer::new(&mut space);
        attached.push(SendAncillaryMessage::ScmRights(&descriptors));

        let byte = [IoSlice::new(&[0])];
        retry_on_intr(|| sendmsg(&self.0, &byte, &mut attached, SendFlags::NOSIGNAL))?;
        Ok(())
    }

    pub fn receive_descriptor<T: From<OwnedFd>>(&self) -> io::Result<T> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut attached = RecvAncillaryBuffer::new(&mut space);
        let mut byte = [0];
        let mut buffers = [IoSliceMut::new(&mut byte)];
        retry_on_intr(|| {
            recvmsg(
                &self.0,
                &mut buffers,
                &mut attached,
                RecvFlags::CMSG_CLOEXEC,
            )
        })?;

        let descriptor = attached.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        descriptor
            .map(T::from)
            .ok_or_else(|| io::Error::other("a file descriptor did not arrive"))
    }

    /// Ends the calls that other threads are blocked in.
    pub fn close(&self) {
        // An error means that it is closed already.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}
