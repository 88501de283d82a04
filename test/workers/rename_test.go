package workers

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
)

// apply applies a manifest with one group of the topic. entry has its name and further keys.
func (r *rig) apply(entry string) {
	r.Helper()
	cmd := exec.Command(harness.Binary(r), "apply", "-f", "-", "--server", r.urls[0])
	cmd.Env = append(harness.Environment(), "TERCET_TOKEN="+adminToken)
	cmd.Stdin = strings.NewReader(fmt.Sprintf("source: %s\ngroups: [{topic: %[1]s, name: %s}]", r.topic, entry))
	if out, err := cmd.CombinedOutput(); err != nil {
		r.Fatalf("%v: %s", err, out)
	}
}

// finishAsDeclaredGroup declares the contract's group, which finishes a message.
func (r *rig) finishAsDeclaredGroup() (id string) {
	r.apply(group)
	id = r.publish(0)
	response, err := r.admin.Receive(r.Context(), r.topic, group, api.ReceiveOptions{})
	r.must(err)
	messages, err := response.All()
	r.must(err)
	r.must(r.admin.AcknowledgeAll(r.Context(), r.topic, group, []string{messages[0].Receipt}))
	return id
}

// A worker that was renamed only in its code says what to write, and goes on once that is applied.
func renamedHandler(r *rig) {
	r.finishAsDeclaredGroup()
	worker, waiting := r.startWorker(settings{}, "CONTRACT_GROUP=renamed"), r.publish(1)
	harness.Until(r, patience, "the refusal", func() error {
		if !strings.Contains(worker.Log(), fmt.Sprintf("{topic: %s, name: renamed, keepGroup: %s}", r.topic, group)) {
			return errors.New("it is not in the worker's output")
		}
		return nil
	})
	r.apply("renamed, keepGroup: " + group)
	r.complete(waiting, 1) // and the topic has no other group
	r.stop(worker)
}

// A handler that says where to start needs no entry in the manifest.
func handlerWithStart(r *rig) {
	finished := r.finishAsDeclaredGroup()
	worker := r.startWorker(settings{}, "CONTRACT_GROUP=all", "CONTRACT_START=beginning")
	r.expect(finished, 1).succeed()
	r.stop(worker)
	r.startWorker(settings{}, "CONTRACT_GROUP=rest", "CONTRACT_START=end")
	harness.Until(r, patience, "the group", func() error {
		_, err := r.admin.Group(r.Context(), r.topic, "rest")
		return err
	})
	r.expect(r.publish(1), 1).succeed()
}
