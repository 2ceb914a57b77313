_format_version: "3.0"

services:
- name: memory
  url: http://memory:8090/mcp
  routes:
  - name: memory
    paths: [/memory]
    plugins:
    - {name: ai-mcp-proxy, tags: [tools], config: {mode: upstream-server}}

routes:
- name: all
  paths: [/mcp]
  plugins:
  - name: key-auth
  - name: ai-mcp-proxy
    config:
      mode: listener
      server:
        tag: tools
        read_unlisted_resources: false
        # The bridge starts a program for each session, which can take several seconds.
        timeout: 60000
        session: {client: {secrets: ["{vault://env/mcp-secret}"]}}

consumers:
- {username: agent, keyauth_credentials: [{key: replace-this-key}]}
