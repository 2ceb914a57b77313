#!/bin/sh
# LiteLLM with its Rust gateway in front, without a database. It counts the tokens of its one model. The Rust gateway
# only serves requests itself if the master key is in the file.
set -eu
cat > litellm.yaml <<'END'
general_settings:
  master_key: {{client_key}}
model_list:
- model_name: small
  litellm_params:
    model: anthropic/small
    api_base: http://{{live}}
    api_key: {{provider_key}}
    tpm: {{budget}}
END
export LITELLM_OFFLINE_MODE=true LITELLM_LOCAL_MODEL_COST_MAP=True LITELLM_LOG=ERROR LITELLM_RUST_FIRST=true
exec litellm --host '{{http_host}}' --port '{{http_port}}' --config litellm.yaml
