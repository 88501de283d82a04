// Package debug serves a node's settings and profiles, and collects those of all nodes into an archive for a bug report.
package debug

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"io"
	"net/http"
	"runtime/pprof"
	"strconv"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
)

// The length of a CPU profile, in seconds.
const (
	SecondsDefault = 10
	SecondsMax     = 300
)

//go:embed openapi.yaml
var openAPI []byte

// Extension returns the routes under /v1/debug. settings must hold no secrets.
func Extension(settings map[string]string) server.Extension {
	show := func(*server.Call) (int, any, error) {
		return http.StatusOK, struct {
			Flags map[string]string `json:"flags,omitempty"`
		}{settings}, nil
	}
	return server.Extension{OpenAPI: openAPI, Routes: []server.Route{
		{Method: http.MethodGet, Pattern: "/v1/debug/settings", Access: server.Admin, Needs: need.Local, Handle: show},
		{Method: http.MethodGet, Pattern: "/v1/debug/profiles/{name}", Access: server.Admin, Needs: need.Local, Handle: profile},
	}}
}

// profile uses only pprof's binary format. A goroutine dump in text would show the arguments of functions.
func profile(c *server.Call) (int, any, error) {
	switch name := c.Param("name"); name {
	case "goroutine", "heap":
		return http.StatusOK, server.Stream(func(_ context.Context, w io.Writer) error { return pprof.Lookup(name).WriteTo(w, 0) }), nil
	case "cpu":
		return profileCPU(c)
	default:
		return 0, nil, errs.New(errs.NotFound, "the profiles are cpu, goroutine and heap")
	}
}

func profileCPU(c *server.Call) (int, any, error) {
	seconds, err := strconv.Atoi(cmp.Or(c.Query().Get("seconds"), strconv.Itoa(SecondsDefault)))
	if err != nil || seconds < 1 || seconds > SecondsMax {
		return 0, nil, errs.New(errs.BadRequest, "seconds must be a whole number from 1 to %d", SecondsMax)
	}
	var samples bytes.Buffer
	if pprof.StartCPUProfile(&samples) != nil {
		return 0, nil, errs.New(errs.Overloaded, "this node is already taking a CPU profile")
	}
	return http.StatusOK, server.Stream(func(ctx context.Context, w io.Writer) error {
		syncutil.Sleep(ctx, time.Duration(seconds)*time.Second)
		pprof.StopCPUProfile()
		_, err := samples.WriteTo(w)
		return err
	}), nil
}
