package readers

import (
	_ "embed" // for the OpenAPI document
	"net/http"
	"time"

	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

//go:embed openapi.yaml
var openAPI []byte

// Extension returns GET /v1/topics/{topic}/readers. It shows no payload, so the monitor scope suffices.
func Extension(t *Table, backend server.Backend) server.Extension {
	show := func(c *server.Call) (int, any, error) {
		topic, group := c.Param("topic"), c.Query().Get("group")
		var q query.Request[query.MessagePage] = query.Peek{Topic: topic, Group: group, Max: 1}
		if group == "" {
			q = query.Browse{Topic: topic, Max: 1}
		}
		answer, err := query.Read(c.Context(), backend, q)
		if err != nil || len(answer.Messages) == 0 {
			return http.StatusOK, wire.Readers{AskedSecondsAgo: t.secondsSince(subject{topic, group, ""})}, err
		}
		m := &answer.Messages[0]
		return http.StatusOK, wire.Readers{
			PublishedAt: timeOf(m.PublishedAt), ExpiresAt: timeOf(m.ExpiresAt), DeploymentID: m.Deployment,
			AskedSecondsAgo:  t.secondsSince(subject{topic, group, ""}, subject{topic, group, m.Deployment}),
			PinnedSecondsAgo: t.secondsSince(subject{topic, group, anyPinned}),
		}, nil
	}
	return server.Extension{OpenAPI: openAPI, Routes: []server.Route{
		{Method: http.MethodGet, Pattern: "/v1/topics/{topic}/readers", Access: auth.Observe, Needs: need.Read, Handle: show},
	}}
}

func timeOf(unixMilli int64) time.Time {
	if unixMilli == 0 {
		return time.Time{}
	}
	return time.UnixMilli(unixMilli).UTC()
}
