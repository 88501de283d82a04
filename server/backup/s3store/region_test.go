package s3store

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

func TestFollowsTheBucketsRegion(t *testing.T) {
	for _, status := range []int{http.StatusMovedPermanently, http.StatusBadRequest} {
		b, s := newBucket(t)
		var refused atomic.Int32
		b.change(func() {
			b.intercept = func(w http.ResponseWriter, r *http.Request, _ string) bool {
				w.Header().Set("X-Amz-Bucket-Region", "eu-central-1")
				if strings.Contains(r.Header.Get("Authorization"), "/eu-central-1/s3/") {
					return false
				}
				refused.Add(1)
				w.WriteHeader(status)
				return true
			}
		})
		check(t, create(t, s, 1, "a", "b"), nil)
		check(t, verifyNewest(t, s), nil)
		if refused.Load() != 1 {
			t.Errorf("%d requests went to the wrong region", refused.Load())
		}
	}
}
