//go:build !portable

package deploy

import (
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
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
