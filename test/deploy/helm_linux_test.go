//go:build !portable

package deploy

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// A manifest holds the fields of a Service, StatefulSet, Job or CronJob that decide how pods start, restart and find each other.
type manifest struct {
	Kind     string
	Metadata struct {
		Name        string
		Annotations map[string]string
	}
	Spec struct {
		Deadline                 int                   `yaml:"activeDeadlineSeconds"`
		PublishNotReadyAddresses bool                  `yaml:"publishNotReadyAddresses"`
		PodManagementPolicy      string                `yaml:"podManagementPolicy"`
		ServiceName              string                `yaml:"serviceName"`
		UpdateStrategy           struct{ Type string } `yaml:"updateStrategy"`
		JobTemplate              struct {
			Spec struct {
				Deadline int `yaml:"activeDeadlineSeconds"`
				Template struct {
					Spec struct {
						InitContainers []struct{ Args []string } `yaml:"initContainers"`
						Containers     []struct{ Args []string }
					}
				}
			}
		} `yaml:"jobTemplate"`
		Selector selector
		Template struct {
			Metadata struct{ Labels map[string]string }
			Spec     struct {
				InitContainers []struct{ Args []string } `yaml:"initContainers"`
				Spread         []struct {
					Selector selector `yaml:"labelSelector"`
				} `yaml:"topologySpreadConstraints"`
				Containers []struct {
					Args           []string
					Ports          []struct{ Name string }
					ReadinessProbe struct {
						HTTPGet struct{ Path string } `yaml:"httpGet"`
					} `yaml:"readinessProbe"`
				}
			}
		}
	}
}

const backupJob = "CronJob/prod-tercet-backup"

// renderAll lints the chart with the given values and returns its manifests by kind and name.
func renderAll(t *testing.T, values string) map[string]manifest {
	t.Helper()
	env := []string{"KUBECONFIG=" + filepath.Join(t.TempDir(), "none")}
	args := []string{"deploy/helm/tercet", "--kube-version=1.30.0", "--set=image=tercet:test,existingSecret=tercet,tls=true," + values}
	run(t, env, append([]string{"helm", "lint", "--strict"}, args...)...)
	documents := yaml.NewDecoder(strings.NewReader(run(t, env, append([]string{"helm", "template", "--namespace=queue", "prod"}, args...)...)))
	all := map[string]manifest{}
	for {
		var m manifest
		if err := documents.Decode(&m); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		key := m.Kind + "/" + m.Metadata.Name
		if strings.HasPrefix(key, addCellsJob) {
			key = addCellsJob // without the hash
		}
		all[key] = m
	}
	return all
}

// render returns the StatefulSet of a chart without a backup schedule.
func render(t *testing.T, values string) manifest {
	t.Helper()
	all := renderAll(t, values)
	if _, ok := all[backupJob]; ok {
		t.Error("a backup is scheduled by default")
	}
	set := all["StatefulSet/prod-tercet"]
	if set.Spec.PodManagementPolicy != "Parallel" || !all["Service/"+set.Spec.ServiceName].Spec.PublishNotReadyAddresses {
		t.Fatalf("pods would wait for each other to become ready: %+v", all)
	}
	if set.Spec.UpdateStrategy.Type != "OnDelete" || set.Spec.Template.Spec.Containers[0].ReadinessProbe.HTTPGet.Path != "/readyz?insync" {
		t.Errorf("an upgrade could restart a pod while another is not in sync: %+v", set)
	}
	hook := all["Job/prod-tercet-rollout"].Spec.Template.Spec.Containers
	if len(hook) != 1 || !slices.Equal(hook[0].Args, []string{"rollout", set.Metadata.Name}) {
		t.Errorf("nothing restarts the pods after an upgrade: %+v", hook)
	}
	run(t, nil, harness.Binary(t), "rollout", "--help")
	return set
}

func TestHelmJobsRunWhenPodsAreNotReadyAndEnd(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const values = "addCells.existingSecret=admin,backup.schedule=@daily,backup.existingSecret=b,backup.existingClaim=b,backup.encryptTo={age1key},"
	all := renderAll(t, values+"cells=2")
	if seconds := all[backupJob].Spec.JobTemplate.Spec.Deadline; seconds <= 0 || seconds >= 24*3600 {
		t.Errorf("a stuck backup pod blocks the next day's: the deadline is %d s", seconds)
	}
	rollout, add := all["Job/prod-tercet-rollout"], all[addCellsJob]
	if hooks := rollout.Metadata.Annotations["helm.sh/hook"]; !strings.Contains(hooks, "post-install") {
		t.Errorf("an install does not wait for the pods: the hooks are %s", hooks)
	}
	for _, job := range []manifest{rollout, add} {
		if job.Metadata.Annotations["argocd.argoproj.io/hook"] != "Sync" || job.Spec.Deadline != 2*1800 {
			t.Errorf("Argo CD cannot heal a bad upgrade with %v and a deadline of %d s", job.Metadata, job.Spec.Deadline)
		}
	}
	for change, same := range map[string]bool{"cells=2": true, "cells=3": false, "cells=2,image=tercet:next": false} {
		if name := renderAll(t, values+change)[addCellsJob].Metadata.Name; (name == add.Metadata.Name) != same {
			t.Errorf("with %s, the Job %s is named %s", change, add.Metadata.Name, name)
		}
	}
}

func TestHelmOptionsRender(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	set := render(t, "bootstrap=false,tls=true,extraArgs={--durability=all}")
	if args := set.Spec.Template.Spec.Containers[0].Args; !slices.Contains(args, "--durability=all") {
		t.Errorf("extraArgs are not in %v", args)
	}
	all := renderAll(t, "backup.schedule=@daily,backup.existingSecret=backup,backup.destination=s3://bucket/tercet,backup.serviceAccountName=backup,backup.encryptTo={age1key}")
	if args := all[backupJob].Spec.JobTemplate.Spec.Template.Spec.InitContainers[0].Args; !slices.Contains(args, "s3://bucket/tercet") {
		t.Errorf("the destination is not in %v", args)
	}
}

func TestHelmNeedsAChoiceForClearText(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const backup = "backup.schedule=@daily,backup.existingSecret=b,backup.existingClaim=b"
	const secure, plain = "scheme: HTTPS}", "scheme: HTTP}"
	for args, want := range map[string]string{
		"":                         "set tls=true",
		"--set tls=true":           secure,
		"--set tls=false":          plain,
		"--is-upgrade":             plain,
		"--set bootstrap=false":    plain, // as Argo CD renders an existing installation
		"--set tls=true," + backup: "set backup.encryptTo",
		"--set tls=true,backup.encryptTo={age1key}," + backup:           "--encrypt-to=age1key",
		"--set tls=true,backup.extraArgs={--allow-plaintext}," + backup: "kind: CronJob",
		"--is-upgrade --set " + backup:                                  "kind: CronJob",
	} {
		out, err := try([]string{"KUBECONFIG=" + filepath.Join(t.TempDir(), "none")},
			words("helm template prod deploy/helm/tercet --kube-version=1.30.0 --set image=tercet:test,existingSecret=tercet "+args)...)
		if refused := strings.HasPrefix(want, "set "); refused != (err != nil) || !strings.Contains(fmt.Sprint(out, err), want) {
			t.Errorf("%q: %v, want %q", args, err, want)
		}
	}
}

func TestHelmLeavesTheIDsToOpenShift(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	env := []string{"KUBECONFIG=" + filepath.Join(t.TempDir(), "none")}
	const values = "--set=image=tercet:test,existingSecret=tercet,tls=true,cells=2,addCells.existingSecret=admin," +
		"backup.schedule=@daily,backup.existingSecret=b,backup.existingClaim=b,backup.encryptTo={age1key}"
	// The pods are those of two cells, two Jobs and the CronJob.
	for api, want := range map[string][4]int{"example.com/v1": {5, 5, 5, 3}, "security.openshift.io/v1": {5, 0, 0, 0}} {
		out := run(t, env, "helm", "template", "prod", "deploy/helm/tercet", "--kube-version=1.30.0", "--api-versions="+api, values)
		for i, field := range []string{"runAsNonRoot: true", "runAsUser:", "runAsGroup:", "fsGroup:"} {
			if got := strings.Count(out, field); got != want[i] {
				t.Errorf("with %s, %d pods have %q, want %d", api, got, field, want[i])
			}
		}
	}
}
