//go:build !portable

package deploy

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// A selector is a label selector with the one operator that the chart uses, or the plain labels of a Service.
type selector struct {
	MatchLabels      map[string]string                `yaml:"matchLabels"`
	MatchExpressions []struct{ Key, Operator string } `yaml:"matchExpressions"`
	Plain            map[string]string                `yaml:",inline"`
}

func (s selector) matches(labels map[string]string) bool {
	for _, wanted := range []map[string]string{s.MatchLabels, s.Plain} {
		for key, value := range wanted {
			if labels[key] != value {
				return false
			}
		}
	}
	for _, e := range s.MatchExpressions {
		if _, exists := labels[e.Key]; exists == (e.Operator == "DoesNotExist") {
			return false
		}
	}
	return true
}

const addCellsJob = "Job/prod-tercet-add-cells"

func TestHelmCellsSelectTheirOwnPods(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	all := renderAll(t, "cells=4,valkey=true,bootstrap=false,bootstrapCells={2,3},addCells.existingSecret=admin,addCells.caKey=ca.crt")
	names := []string{"prod-tercet", "prod-tercet-cell1", "prod-tercet-cell2", "prod-tercet-cell3"}
	job := all[addCellsJob].Spec.Template
	for i, name := range names {
		pod := all["StatefulSet/"+name].Spec.Template
		for _, other := range names {
			budget, spread := all["PodDisruptionBudget/"+other].Spec.Selector, all["StatefulSet/"+other].Spec.Template.Spec.Spread[0].Selector
			if budget.matches(pod.Metadata.Labels) != (other == name) || spread.matches(pod.Metadata.Labels) != (other == name) {
				t.Errorf("the pods of %s, and the budget %+v and spread %+v of %s", name, budget, spread, other)
			}
		}
		for _, service := range []string{"Service/prod-tercet", "Service/" + all["StatefulSet/"+name].Spec.ServiceName} {
			if s := all[service].Spec.Selector; len(s.Plain) == 0 || !s.matches(pod.Metadata.Labels) || s.matches(job.Metadata.Labels) {
				t.Errorf("%s selects %+v, and %s has %v", service, s, name, pod.Metadata.Labels)
			}
		}
		node := pod.Spec.Containers[0]
		valkey := slices.Contains(node.Ports, struct{ Name string }{"valkey"})
		if joins := strings.Contains(strings.Join(node.Args, " "), "--join="); valkey != (i == 0) || slices.Contains(node.Args, "--await-cell") != (i > 0) || joins != (i < 2) {
			t.Errorf("%s has the ports %v and the arguments %v", name, node.Ports, node.Args)
		}
	}
	if len(job.Spec.InitContainers) != 1 || !strings.Contains(job.Spec.InitContainers[0].Args[2], names[2]) || !strings.Contains(job.Spec.Containers[0].Args[2], names[3]) {
		t.Errorf("the Job does not add cells 2 and 3 in order: %+v", job.Spec)
	}
	if args := all["Job/prod-tercet-rollout"].Spec.Template.Spec.Containers[0].Args; !slices.Equal(args, []string{"rollout", names[3], names[2], names[1], names[0]}) {
		t.Errorf("the rollout has the arguments %v", args)
	}
}

// TestHelmGuardsTheNumberOfCells renders the chart against an API server that has two cells.
func TestHelmGuardsTheNumberOfCells(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	set := func(name, labels string) string {
		return `{"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "` + name + `"}, "spec": {"selector": {"matchLabels": {` + labels + `}}}}`
	}
	const sets, instance = "/apis/apps/v1/namespaces/queue/statefulsets", `"app.kubernetes.io/instance": "prod"`
	first, second := set("prod-tercet", instance), set("prod-tercet-cell1", instance+`, "tercet.dev/cell": "1"`)
	foreign := set("other-tercet-cell5", `"app.kubernetes.io/instance": "other", "tercet.dev/cell": "5"`)
	responses := map[string]string{
		"/version":                  `{"major": "1", "minor": "30", "gitVersion": "v1.30.0"}`,
		"/api":                      `{"kind": "APIVersions", "versions": ["v1"]}`,
		sets:                        `{"apiVersion": "apps/v1", "kind": "StatefulSetList", "items": [` + first + "," + second + "," + foreign + `]}`,
		sets + "/prod-tercet":       first,
		sets + "/prod-tercet-cell1": second,
	}
	var groups []string
	for version, kinds := range map[string]string{
		"v1": "PersistentVolumeClaim Service ServiceAccount", "apps/v1": "StatefulSet", "batch/v1": "Job", "policy/v1": "PodDisruptionBudget",
		"rbac.authorization.k8s.io/v1": "Role RoleBinding",
	} {
		var resources []string
		for kind := range strings.FieldsSeq(kinds) {
			resources = append(resources, fmt.Sprintf(`{"name": "%ss", "kind": %q, "namespaced": true, "verbs": ["get", "list"]}`, strings.ToLower(kind), kind))
		}
		path := "/api/"
		if group, ok := strings.CutSuffix(version, "/v1"); ok {
			path, groups = "/apis/", append(groups, fmt.Sprintf(`{"name": %q, "versions": [{"groupVersion": %q, "version": "v1"}]}`, group, version))
		}
		responses[path+version] = fmt.Sprintf(`{"kind": "APIResourceList", "groupVersion": %q, "resources": [%s]}`, version, strings.Join(resources, ","))
	}
	responses["/apis"] = `{"kind": "APIGroupList", "groups": [` + strings.Join(groups, ",") + `]}`
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if w.Header().Set("Content-Type", "application/json"); responses[r.URL.Path] == "" {
			http.NotFound(w, r)
			return
		}
		io.WriteString(w, responses[r.URL.Path])
	}))
	defer api.Close()
	home := t.TempDir()
	for values, refusal := range map[string]string{
		"cells=1": "kubectl delete statefulset prod-tercet-cell1", "cells=2": "", "cells=3": "add 2 to bootstrapCells", "cells=3,bootstrapCells={2}": "",
	} {
		cmd := exec.CommandContext(t.Context(), "helm", "template", "prod", "../../deploy/helm/tercet", "--namespace=queue", "--kube-version=1.30.0", "--dry-run=server",
			"--disable-openapi-validation", "--take-ownership", "--kube-apiserver="+api.URL, "--set=image=tercet:test,existingSecret=tercet,addCells.existingSecret=admin,bootstrap=false,"+values)
		cmd.Env = append(harness.Environment(), "KUBECONFIG="+filepath.Join(home, "none"), "KUBECACHEDIR="+home)
		if out, err := cmd.CombinedOutput(); (err != nil) != (refusal != "") || !strings.Contains(string(out), refusal) {
			t.Errorf("%s: %v, want %q: %.500s", values, err, refusal, out)
		}
	}
}

// TestHelmCells starts two cells with the rendered arguments, and runs the chart's Jobs.
func TestHelmCells(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const token = "helm-test-admin-token-0123456789"
	all := renderAll(t, "cells=2,addCells.existingSecret=admin,backup.schedule=@daily,backup.existingSecret=backup,backup.existingClaim=backup")
	sets := []manifest{all["StatefulSet/prod-tercet"], all["StatefulSet/prod-tercet-cell1"]}
	pods := newContainers(t, append(sets[0].hosts(), sets[1].hosts()...)...)
	secret := map[string]string{"tercet.yaml": fmt.Sprintf("auth:\n  tokens:\n    - {name: root, sha256: %x, scopes: [admin, publish, receive]}\n", sha256.Sum256([]byte(token)))}
	for _, key := range []string{"peer-token", "peer-token-cell1"} {
		secret[key] = run(t, nil, harness.Binary(t), "cluster", "token", "create", "--founding")
	}
	for i, pod := range pods {
		for key, value := range secret {
			writeFile(t, pod.root+"/etc/tercet/"+key, value)
		}
		sets[i/3].start(pod)
	}
	client := []string{"TERCET_TOKEN=" + token, "TERCET_SERVER=http://localhost:7300"}
	pods[0].exec(client[:1], all[addCellsJob].Spec.Template.Spec.Containers[0].Args...)
	for _, pod := range pods { // the backup and finalize need every node
		pod.waitInSync(client)
	}
	pods[0].exec(client, "topic", "create", "orders")
	pods[0].exec(client, "topic", "move", "orders", "1")
	pods[1].exec(client, "send", "orders", "from helm")
	pods[4].wantMessage(client, "billing", "from helm")

	args := all[backupJob].Spec.JobTemplate.Spec.Template.Spec.InitContainers[0].Args
	args[slices.Index(args, "/backup/tercet")] = "/var/lib/tercet/backup"
	if out := pods[0].exec(client[:1], append(args, "-o", "json")...); !strings.Contains(out, `"node":"prod-tercet-2"`) || !strings.Contains(out, `"node":"prod-tercet-cell1-2"`) {
		t.Errorf("want a backup of the last pod of each cell: %s", out)
	}
	pods[5].exec(client, "cluster", "finalize")
}
