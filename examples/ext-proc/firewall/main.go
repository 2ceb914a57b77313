// A web application firewall for Troop's ext-proc plugin. It checks requests with Coraza and the OWASP Core Rule Set.
package main

import (
	"errors"
	"fmt"
	"io"
	"log"
	"net"

	coreruleset "github.com/corazawaf/coraza-coreruleset/v4"
	"github.com/corazawaf/coraza/v3"
	"github.com/corazawaf/coraza/v3/types"
	filter "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	envoy "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/grpc"
)

const address = "127.0.0.1:50052"

// Troop sends bodies of up to 8 MiB, while gRPC only accepts 4 MiB by default.
const maxMessage = 9 << 20

const directives = `
Include @coraza.conf-recommended
Include @crs-setup.conf.example
Include @owasp_crs/*.conf
SecRuleEngine On
SecAuditEngine Off
`

type firewall struct {
	extproc.UnimplementedExternalProcessorServer
	waf coraza.WAF
}

// Process checks one request. It then ends the stream, as it doesn't need the response.
func (f firewall) Process(stream extproc.ExternalProcessor_ProcessServer) error {
	tx := f.waf.NewTransaction()
	defer func() {
		tx.ProcessLogging()
		if err := tx.Close(); err != nil {
			log.Print(err)
		}
	}()

	for {
		message, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		answer, isComplete, err := check(tx, message)
		if err != nil {
			log.Print(err)
			return err
		}
		if interruption := tx.Interruption(); interruption != nil {
			return stream.Send(rejection(interruption))
		}
		if err := stream.Send(answer); err != nil || isComplete {
			return err
		}
	}
}

// check gives Coraza a message. It returns the answer that lets the message pass, and whether the request is complete.
func check(tx types.Transaction, message *extproc.ProcessingRequest) (*extproc.ProcessingResponse, bool, error) {
	answer := &extproc.ProcessingResponse{}
	if headers := message.GetRequestHeaders(); headers != nil {
		// The rule set only decides after the body, so a request would pass if that never came.
		if message.GetProtocolConfig().GetRequestBodyMode() != filter.ProcessingMode_BUFFERED {
			return nil, false, errors.New("the firewall needs request_body: buffered")
		}

		checkHeaders(tx, headers)
		answer.Response = &extproc.ProcessingResponse_RequestHeaders{RequestHeaders: &extproc.HeadersResponse{}}
		if !headers.GetEndOfStream() {
			return answer, false, nil
		}
	} else {
		if _, _, err := tx.WriteRequestBody(message.GetRequestBody().GetBody()); err != nil {
			return nil, false, err
		}
		answer.Response = &extproc.ProcessingResponse_RequestBody{RequestBody: &extproc.BodyResponse{}}
	}

	_, err := tx.ProcessRequestBody()
	return answer, true, err
}

func checkHeaders(tx types.Transaction, headers *extproc.HttpHeaders) {
	values := map[string]string{}
	for _, header := range headers.GetHeaders().GetHeaders() {
		name, value := header.GetKey(), string(header.GetRawValue())
		values[name] = value
		if name == ":authority" {
			tx.AddRequestHeader("host", value)
		} else if name[0] != ':' {
			tx.AddRequestHeader(name, value)
		}
	}

	tx.ProcessConnection(values["x-real-ip"], 0, "", 0)
	tx.ProcessURI(values[":path"], values[":method"], "HTTP/1.1")
	tx.ProcessRequestHeaders()
}

func rejection(interruption *types.Interruption) *extproc.ProcessingResponse {
	return &extproc.ProcessingResponse{Response: &extproc.ProcessingResponse_ImmediateResponse{
		ImmediateResponse: &extproc.ImmediateResponse{
			Status:  &envoy.HttpStatus{Code: envoy.StatusCode_Forbidden},
			Body:    []byte("Blocked by the firewall\n"),
			Details: fmt.Sprintf("rule %d", interruption.RuleID),
		},
	}}
}

func main() {
	config := coraza.NewWAFConfig().WithRootFS(coreruleset.FS).WithDirectives(directives)
	waf, err := coraza.NewWAF(config.WithErrorCallback(func(match types.MatchedRule) {
		log.Printf("rule %d: %q", match.Rule().ID(), match.Message())
	}))
	if err != nil {
		log.Fatal(err)
	}

	listener, err := net.Listen("tcp", address)
	if err != nil {
		log.Fatal(err)
	}
	server := grpc.NewServer(grpc.MaxRecvMsgSize(maxMessage))
	extproc.RegisterExternalProcessorServer(server, firewall{waf: waf})
	log.Fatal(server.Serve(listener))
}
