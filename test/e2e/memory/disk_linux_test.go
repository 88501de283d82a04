//go:build integration && !portable

package memory

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

func TestKeyedGroupsOnAFullDisk(t *testing.T) {
	disk := harness.MountSmall(t, 1024*mib)
	q := startQueue(t, 1, `{}`, "--data", filepath.Join(disk.Dir, "data"), "--wal-segment-size", "8MiB")
	q.publish(400_000, withKey)
	disk.Fill(60 * mib)
	q.restart()
	admin := q.cluster.Leader().NewClient()
	defer admin.Close()
	for g := 1; ; g++ {
		a := admin.Do(t.Context(), http.MethodPut, fmt.Sprint("/v1/topics/t/groups/", g), nil, strings.NewReader(`{"settings":{"ordered":true}}`))
		if a.Status != http.StatusOK {
			t.Log(g, a)
			if g == 1 || a.Status != http.StatusTooManyRequests {
				t.Fatal("want groups while they fit, and then a refusal")
			}
			break
		}
		q.groups++
	}
	q.consume(400, false)
	q.restart()
	if ds, err := q.receive("1", time.Hour); len(ds) != 100 {
		t.Error(len(ds), err)
	}
}
