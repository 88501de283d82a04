package swarm

import (
	"os"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// exemptions gives the reason for each mutating route and each CLI command that no action covers.
var exemptions = map[string]string{
	"changes nothing in a cluster": "backup list, backup verify, cell list, cluster authority show, cluster status, " +
		"cluster token list, completion, context delete, context list, context set, context unset, context use, debug, doctor, " +
		"group keys, group list, group show, job list, job show, jobs, key list, key show, message list, message show, parked list, peek, region status, schedule list, " +
		"schedule show, subscription drain, subscription list, subscription show, tail, token list, topic list, topic show, " +
		"user list, user show, version, wal dump, wal verify, backup prune, init, POST /v1/plan",
	"starts nodes of its own": "server, dev, bench disk, bench durability, " +
		"bench publish, bench push, bench summary, POST /v1/console/nodes/{id}/kill",
	"no accident deletes every copy of a file": "POST /v1/cluster/lost, cluster declare lost",
	"the model has no previews":                "DELETE /v1/applications, preview delete",
	"needs a Redis server":                     "bridge migrate, gateway test, valkey copy",
	"sets paused, as configure-topic and configure-group do": "POST T/pause, POST T/resume, POST G/pause, POST G/resume, " +
		"topic pause, topic resume, group pause, group resume",
	"repeats requests that have actions":       "POST C/extend",
	"needs a host that `setup` has configured": "backup now, restart",
	"sent by the product itself":               "PUT /v1/backup/last, POST /v1/declarations, POST /v1/regions/{region}/refresh",
	"the nodes run without TLS": "POST /v1/cluster/authority/rotate, POST /v1/cluster/tokens, DELETE /v1/cluster/tokens/{id}, " +
		"cluster authority rotate, cluster token create, cluster token revoke, cluster init, cluster finish, cluster renew, cluster change, cluster restore, setup",
	"the model has a fixed number of zones": "DELETE /v1/cluster/members/{id}, PUT /v1/cluster/zones, cluster remove, cluster zones",
	"the model has no operations on one job": "POST G/messages/{messageId}/retry, POST G/messages/{messageId}/cancel, POST G/cancel, " +
		"message retry, POST /v1/job-queues/retry, job retry",
	"the model has only schedules that always run": "DELETE /v1/schedules/{name}, POST /v1/schedules/{name}/pause, " +
		"POST /v1/schedules/{name}/resume, POST /v1/schedules/{name}/run, schedule delete, schedule pause, schedule resume, schedule run",
	"the model has no Valkey users, rotations or residency": "PUT /v1/acl/users/{name}, DELETE /v1/acl/users/{name}, user set, " +
		"user delete, POST /v1/subscriptions/{id}/secret, subscription rotate, PUT T/residency, region residency",
}

var abbreviate = strings.NewReplacer("/v1/topics/{topic}/groups/{group}", "G", "/v1/topics/{topic}", "T",
	"/api/v3/topic/{topic}/consumer/{group}", "C")

func TestEveryMutationHasAnActionOrAReason(t *testing.T) {
	c := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0].NewClient()
	defer c.Close()
	var spec struct{ Paths map[string]object }
	if a := c.Do(t.Context(), "GET", "/v1/openapi.json", nil, nil); !decode(a, &spec) {
		t.Fatal(a)
	}
	var offered []string
	for path, methods := range spec.Paths {
		for _, method := range []string{"post", "put", "patch", "delete"} {
			if methods[method] != nil {
				offered = append(offered, strings.ToUpper(method)+" "+abbreviate.Replace(path))
			}
		}
	}
	// TestHelpPages keeps one file for each command.
	const help = "../../cmd/tercet/testdata/help/"
	pages, err := os.ReadDir(help)
	if err != nil {
		t.Fatal(err)
	}
	for _, page := range pages {
		name := strings.TrimSuffix(page.Name(), ".txt")
		if !slices.ContainsFunc(pages, func(other os.DirEntry) bool { return strings.HasPrefix(other.Name(), name+"-") }) {
			offered = append(offered, strings.ReplaceAll(strings.TrimPrefix(name, "tercet-"), "-", " "))
		}
	}

	var listed []string
	for _, a := range actions {
		listed = append(listed, strings.Split(a.covers, ", ")...)
	}
	for _, list := range exemptions {
		listed = append(listed, strings.Split(list, ", ")...)
	}
	for _, name := range offered {
		if !slices.Contains(listed, name) {
			t.Errorf("%s has neither an action nor an exemption", name)
		}
	}
	for _, name := range listed {
		if name != "" && !slices.Contains(offered, name) {
			t.Errorf("%s is listed, and does not exist", name)
		}
	}
}
