package server

import "tercet.dev/tercet/server/internal/request"

// ownPaths are the paths below /v1 that the server itself answers.
func ownPaths() (paths adminPaths, err error) {
	for _, r := range []struct {
		method, pattern string
		access          Access
		handle          handler
	}{
		{"GET", "/v1/openapi.yaml", 0, (*exchange).openAPIYAML},
		{"GET", "/v1/openapi.json", 0, (*exchange).openAPIJSON},

		{"GET", "/v1/node", Admin | Monitor, (*exchange).showNode},
		{"GET", "/v1/cluster", Admin | Monitor, (*exchange).showCluster},
		{"POST", "/v1/cluster/members", Admin, (*exchange).addMember},
		{"DELETE", "/v1/cluster/members/{id}", Admin, (*exchange).removeMember},
		{"POST", "/v1/cluster/members/{id}/replace", Admin, (*exchange).replaceMember},
		{"POST", "/v1/cluster/transfer", Admin, (*exchange).transfer},
		{"POST", "/v1/cluster/finalize", Admin, (*exchange).finalize},
		{"PUT", "/v1/cluster/zones", Admin, (*exchange).setZones},
		{"POST", "/v1/clock/advance", Admin, (*exchange).advanceClock},

		{"GET", "/v1/tokens", Admin, (*exchange).listTokens},
		{"POST", "/v1/tokens", Admin, (*exchange).createToken},
		{"DELETE", "/v1/tokens/{name}", Admin, (*exchange).revokeToken},

		{"GET", "/v1/topics", Observe | request.SomeTopics, (*exchange).listTopics},
		{"GET", "/v1/topics/{topic}", Observe, (*exchange).showTopic},
		{"PUT", "/v1/topics/{topic}", Admin, (*exchange).createTopic},
		{"PATCH", "/v1/topics/{topic}", Admin, (*exchange).changeTopic},
		{"DELETE", "/v1/topics/{topic}", Admin, (*exchange).deleteTopic},
		{"POST", "/v1/topics/{topic}/pause", Admin, (*exchange).pauseTopic},
		{"POST", "/v1/topics/{topic}/resume", Admin, (*exchange).resumeTopic},
		{"POST", "/v1/topics/{topic}/purge", Admin, (*exchange).purgeTopic},

		{"GET", "/v1/topics/{topic}/groups", Observe, (*exchange).listGroups},
		{"GET", "/v1/topics/{topic}/groups/{group}", Observe, (*exchange).showGroup},
		{"PUT", "/v1/topics/{topic}/groups/{group}", Admin, (*exchange).createGroup},
		{"PATCH", "/v1/topics/{topic}/groups/{group}", Admin, (*exchange).changeGroup},
		{"DELETE", "/v1/topics/{topic}/groups/{group}", Admin, (*exchange).deleteGroup},
		{"POST", "/v1/topics/{topic}/groups/{group}/pause", Admin, (*exchange).pauseGroup},
		{"POST", "/v1/topics/{topic}/groups/{group}/resume", Admin, (*exchange).resumeGroup},
		{"POST", "/v1/topics/{topic}/groups/{group}/seek", Admin, (*exchange).seekGroup},
		{"GET", "/v1/topics/{topic}/groups/{group}/keys", Receive, (*exchange).listKeys},
		{"GET", "/v1/topics/{topic}/groups/{group}/parked", Receive, (*exchange).listParked},
		{"POST", "/v1/topics/{topic}/groups/{group}/parked/redrive", Admin, (*exchange).redriveParked},
		{"POST", "/v1/topics/{topic}/groups/{group}/parked/drop", Admin, (*exchange).dropParked},

		{"GET", "/v1/topics/{topic}/messages", Receive, (*exchange).browse},
		{"GET", "/v1/topics/{topic}/messages/{messageId}", Receive, (*exchange).showStory},
		{"PATCH", "/v1/topics/{topic}/messages/{messageId}", Admin, (*exchange).moveDelayed},
		{"DELETE", "/v1/topics/{topic}/messages/{messageId}", Admin, (*exchange).cancelDelayed},
	} {
		if err := paths.add(r.method, r.pattern, r.access, r.handle); err != nil {
			return nil, err
		}
	}
	return paths, nil
}
