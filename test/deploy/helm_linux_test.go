//go:build !portable

package deploy

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"filippo.io/age"
	"go.yaml.in/yaml/v3"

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
		Replicas                 int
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
					Env            []struct{ Name, Value string }
					ReadinessProbe struct {
						HTTPGet struct{ Path string } `yaml:"httpGet"`
					} `yaml:"readinessProbe"`
				}
			}
		}
	}
}

// hosts returns the DNS names of a StatefulSet's pods.
func (m *manifest) hosts() (hosts []string) {
	for i := range m.Spec.Replicas {
		hosts = append(hosts, fmt.Sprintf("%s-%d.%s.queue.svc.cluster.local", m.Metadata.Name, i, m.Spec.ServiceName))
	}
	return hosts
}

// start runs a pod of a StatefulSet.
func (m *manifest) start(pod *container) {
	name, _, _ := strings.Cut(pod.host, ".")
	spec := m.Spec.Template.Spec.Containers[0]
	var env []string
	for _, v := range spec.Env {
		env = append(env, v.Name+"="+v.Value)
	}
	args := slices.Clone(spec.Args)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "$(POD_NAME)", name)
	}
	pod.start(env, args)
}

const backupJob = "CronJob/prod-tercet-backup"

// renderAll lints the chart with the given values and returns its manifests by kind and name.
func renderAll(t *testing.T, values string) map[string]manifest {
	t.Helper()
	env := []string{"KUBECONFIG=" + filepath.Join(t.TempDir(), "none")}
	args := []string{"deploy/helm/tercet", "--kube-version=1.30.0", "--set=image=tercet:test,existingSecret=tercet," + values}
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
	const values = "addCells.existingSecret=admin,backup.schedule=@daily,backup.existingSecret=b,backup.existingClaim=b,"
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

// TestHelmChart runs the pods that the chart renders through the procedures of docs/deploying.md: install, back up, switch from
// bootstrap to join, and replace a pod's volume.
func TestHelmChart(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const token = "helm-test-admin-token-0123456789"
	set := render(t, "valkey=true")
	hosts := set.hosts()
	pods := newContainers(t, hosts...)
	secret := func(key, value string) {
		for _, pod := range pods {
			writeFile(t, pod.root+"/etc/tercet/"+key, value)
		}
	}
	client := []string{"TERCET_TOKEN=" + token, "TERCET_SERVER=http://" + hosts[0] + ":7300"}
	startAll := func() {
		for _, pod := range pods {
			pod.kill()
		}
		for _, pod := range pods {
			set.start(pod)
		}
		for _, pod := range pods {
			pod.waitInSync(client)
		}
	}

	secret("tercet.yaml", fmt.Sprintf("auth:\n  tokens:\n    - {name: root, sha256: %x, scopes: [admin, publish, receive]}\n", sha256.Sum256([]byte(token))))
	secret("peer-token", run(t, nil, harness.Binary(t), "cluster", "token", "create", "--founding"))
	startAll()
	pods[1].exec(client, "send", "orders", "from helm")

	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	const scheduled = "backup.schedule=@daily,backup.existingSecret=backup,"
	renderAll(t, scheduled+"backup.destination=s3://bucket/tercet,tls=true,backup.caKey=ca.crt,backup.serviceAccountName=backup")
	job := renderAll(t, scheduled+"backup.existingClaim=backup,backup.keep=1,backup.encryptTo={"+identity.Recipient().String()+"}")[backupJob].Spec.JobTemplate.Spec.Template.Spec
	const claim = "/var/lib/tercet/backup" // stands in for the mounted claim
	for _, c := range slices.Concat(job.InitContainers, job.InitContainers, job.Containers) {
		args := slices.Clone(c.Args)
		args[slices.Index(args, "/backup/tercet")] = claim
		pods[0].exec(client[:1], args...)
	}
	if out := pods[0].exec(nil, "backup", "list", claim, "-o", "json"); strings.Count(out, identity.Recipient().String()) != 1 {
		t.Errorf("want one encrypted backup after two runs: %s", out)
	}

	// The test certificates are valid for localhost, so from here on each client talks to its own pod.
	certs := harness.NewCertificates(t, t.TempDir())
	for key, path := range map[string]string{"tls.crt": certs.ServerCert, "tls.key": certs.ServerKey, "ca.crt": certs.CA} {
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		secret(key, string(content))
	}
	client = []string{"TERCET_TOKEN=" + token, "TERCET_SERVER=https://localhost:7300", "TERCET_CA=/etc/tercet/ca.crt"}
	set = render(t, "bootstrap=false,tls=true,extraArgs={--durability=all}")
	for _, pod := range pods {
		os.Remove(pod.root + "/etc/tercet/peer-token")
	}
	startAll()

	pods[2].kill()
	pods[0].exec(client, "cluster", "replace", "prod-tercet-2")
	secret("peer-token", pods[0].exec(client, "cluster", "token", "create", "prod-tercet-2"))
	pods[2].newVolume()
	set.start(pods[2])
	pods[2].waitInSync(client)
	pods[2].wantMessage(client, "billing", "from helm")
}
