package backup

import (
	"cmp"
	"context"
	_ "embed"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
)

//go:embed openapi.yaml
var openAPI []byte

// Extension returns the routes that stream a backup of the node and record the last successful one.
func Extension(n *raft.Node) server.Extension {
	s := &source{node: n}
	return server.Extension{OpenAPI: openAPI, Routes: []server.Route{
		{Method: http.MethodPost, Pattern: "/v1/backup", Access: server.Admin, Needs: need.Leader, Handle: s.serve},
		{Method: http.MethodGet, Pattern: "/v1/backup/last", Access: server.Monitor | server.Admin, Needs: need.Local, Handle: record{n}.get},
		{Method: http.MethodPut, Pattern: "/v1/backup/last", Access: server.Admin, Needs: need.Leader, Handle: record{n}.put},
	}}
}

type source struct {
	node *raft.Node
	// running is held while a backup is streamed: a node allows one at a time.
	running sync.Mutex
}

func (s *source) serve(c *server.Call) (int, any, error) {
	perSecond, err := strconv.ParseUint(cmp.Or(c.Query().Get("bytesPerSecond"), "0"), 10, 63)
	if err != nil {
		return 0, nil, errs.New(errs.BadRequest, "bytesPerSecond must be a whole number, or 0 for no limit")
	}
	var recipients digest
	encrypted := c.Query().Has("recipientsHash")
	if encrypted && recipients.UnmarshalText([]byte(c.Query().Get("recipientsHash"))) != nil {
		return 0, nil, errs.New(errs.BadRequest, "recipientsHash must be a SHA-256 in hexadecimal")
	}
	known, err := decodeKnown(c.Request().Body)
	if err != nil {
		return 0, nil, errs.New(errs.InvalidBody, "the body is not a list of chunks: %v", err)
	}
	if err := s.node.Ready(); err != nil { // later errors can only be reported in the stream
		return 0, nil, err
	}
	if !s.running.TryLock() {
		e := errs.New(errs.Overloaded, "another backup of this node is running")
		e.Hint, e.RetryAfter = "wait for it to finish, or back up another node", time.Second
		return 0, nil, e
	}
	out := sender{node: s.node, known: known, pacer: newPacer(float64(perSecond), s.node.DiskStats)}
	if encrypted {
		out.nameKey = newNameKey(s.node.Secret(), recipients)
	}
	return http.StatusOK, server.Stream(func(ctx context.Context, w io.Writer) error {
		defer s.running.Unlock()
		out.w = w
		return out.send(ctx)
	}), nil
}
