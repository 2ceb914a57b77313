#!/bin/sh
# LiteLLM's proxy as a peer: one process and one model, without keys or a database.
export LITELLM_OFFLINE_MODE=true LITELLM_LOCAL_MODEL_COST_MAP=True LITELLM_LOG=ERROR OPENAI_API_KEY=unused
export LITELLM_DANGEROUSLY_PERMIT_WEAK_OR_UNSET_MASTER_KEY=true
exec litellm --host '{{http_host}}' --port '{{http_port}}' --model openai/small --api_base 'http://{{live}}/live'
