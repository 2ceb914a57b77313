"""ai-proxy with a real model."""

import os
from pathlib import Path

import pytest
from clients import SDKS, Clients, NewRoute
from harness import Lab, free_port, request, wait_for


@pytest.mark.timeout(900)
def test_both_sdks_get_what_llama_cpp_answers_in_both_formats(lab: Lab, new_route: NewRoute) -> None:
    weights = Path(os.environ["TOOLS"], "model/model.gguf")
    port = free_port()
    options = ["--host", "127.0.0.1", "--port", port, "--threads", 1, "--ctx-size", 256, "--parallel", 1, "--temp", 0, "--no-warmup"]
    lab.start("llama-server", "--model", weights, *options, "--fit", "off", port=port, env={"MKL_NUM_THREADS": 1})
    wait_for("the model is loaded", lambda: request(port, "GET", "/health").status == 200)
    url, question = f"http://127.0.0.1:{port}", {"messages": [{"role": "user", "content": "What is the capital of France?"}]}
    direct = Clients(url).openai.chat.completions.create(model="m", max_tokens=6, **question)
    assert "Paris" in direct.choices[0].message.content
    for provider, path in {"openai": "/v1/chat/completions", "anthropic": "/v1/messages"}.items():
        model = {"provider": provider, "options": {"upstream_url": url + path, "max_tokens": 6, "anthropic_version": "2023-06-01"}}
        for sdk in SDKS:
            config = {"route_type": "llm/v1/chat", "model": model, "llm_format": sdk, "logging": {"log_statistics": True}}
            route = new_route({"ai-proxy": config})
            assert "".join(route.stream(sdk, **question)) == direct.choices[0].message.content
            assert route.tokens() == [(direct.usage.prompt_tokens, 6)]
