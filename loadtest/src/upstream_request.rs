//! Reads the HTTP/1.1 requests that gateways send to the MCP server and the LLM provider.

use anyhow::{Result, ensure};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

use crate::load::response::{BodyPart, ChunkReader};

pub struct UpstreamRequest {
    /// The request line and the headers, in lower case.
    pub head: String,
    pub body: Vec<u8>,
}

impl UpstreamRequest {
    /// Reads the next request. Returns `None` if the gateway has closed the connection.
    pub async fn read(stream: &mut (impl AsyncBufRead + Unpin)) -> Result<Option<Self>> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(None);
            }
        }
        head.make_ascii_lowercase();
        let mut request = Self {
            head,
            body: Vec::new(),
        };

        if let Some(length) = request.header("content-length") {
            request.body = vec![0; length.parse()?];
            stream.read_exact(&mut request.body).await?;
        } else if request.header("transfer-encoding").is_some() {
            let mut chunks = ChunkReader::default();
            while !chunks.done() {
                let used = chunks.feed(stream.fill_buf().await?, |part| {
                    if let BodyPart::Data(bytes) = part {
                        request.body.extend_from_slice(bytes);
                    }
                })?;
                ensure!(used > 0, "the connection was closed within a body");
                stream.consume(used);
            }
        }
        Ok(Some(request))
    }

    /// The value of the header with this lower-case name.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bodies_are_read_in_both_framings() {
        let mut stream: &[u8] = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n\
            1\r\na\r\n1\r\nb\r\n0\r\n\r\nPOST / HTTP/1.1\r\nContent-Length: 2\r\n\r\ncd";
        let mut bodies = Vec::new();
        while let Some(request) = UpstreamRequest::read(&mut stream).await.expect("valid") {
            bodies.push(request.body);
        }
        assert_eq!(bodies, [b"ab", b"cd"]);
    }
}
