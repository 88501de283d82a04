package application

import (
	"crypto/sha256"
	"fmt"
	"reflect"
	"testing"

	"tercet.dev/tercet/internal/errs"
)

// history returns a record of deployments with random IDs and URLs, and five routes each.
func history(deployments int) *Record {
	r := &Record{Name: "shop"}
	for n := range deployments {
		sum := sha256.Sum256(fmt.Append(nil, n))
		for route := range 5 {
			r.Add(fmt.Sprintf("dpl_%x", sum[:20]), RouteOf("orders", fmt.Sprint("group", route)), fmt.Sprintf("https://%x.example.com", sum[20:]))
		}
	}
	return r
}

func TestFullRecordForgetsOnlyRetiredDeployments(t *testing.T) {
	r := history(1500)
	if _, err := r.Encode(); errs.CodeOf(err) != errs.MessageTooLarge || len(r.Deployments) != 1500 {
		t.Fatalf("%d deployments are left: %v", len(r.Deployments), err)
	}
	active, newest := r.Deployments[0], r.Deployments[1499]
	for _, d := range r.Deployments[1:] {
		d.PrunedAt, d.RetiredAt = 1, 2
	}
	value, err := r.Encode()
	if err != nil || len(r.Deployments) < 800 || r.Deployment(active.ID) == nil || r.Deployment(newest.ID) == nil {
		t.Fatalf("%d deployments are left: %v", len(r.Deployments), err)
	}
	if decoded, err := Decode("shop", 0, value); err != nil || !reflect.DeepEqual(decoded, r) {
		t.Errorf("the decoded record differs: %v", err)
	}
}
