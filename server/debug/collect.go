package debug

import (
	"archive/zip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/doctor"
)

const (
	doctorTimeout = time.Minute
	fetchTimeout  = 15 * time.Second
)

// A Report holds the files of an archive.
type Report struct {
	// Missing has a line for each file that could not be collected, with the cause.
	Missing []string

	mu    sync.Mutex
	files map[string][]byte
	// failure is a refusal of the credential, or else the first error.
	failure error
	// admitted is set once a node has served something that needs the admin scope.
	admitted bool
}

var unsafeInName = regexp.MustCompile(`[^\w-]+`)

// Collect runs doctor's checks, and then profiles all nodes during the same seconds. It fails only if the credential is refused or
// nothing could be collected.
func Collect(ctx context.Context, c *api.Client, seconds int) (*Report, error) {
	r := &Report{files: map[string][]byte{}}
	var wg sync.WaitGroup
	for name, base := range r.diagnose(ctx, c) {
		for file, path := range map[string]string{
			"status.json": "/v1/cluster", "metrics.txt": "/metrics", "settings.json": "/v1/debug/settings",
			"goroutine.pprof": "/v1/debug/profiles/goroutine", "heap.pprof": "/v1/debug/profiles/heap",
			"cpu.pprof": fmt.Sprint("/v1/debug/profiles/cpu?seconds=", seconds),
		} {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, fetchTimeout+time.Duration(seconds)*time.Second)
				defer cancel()
				data, err := c.ReadAt(ctx, base, path)
				r.add(unsafeInName.ReplaceAllString(name, "-")+"/"+file, data, err)
			})
		}
	}
	wg.Wait()
	if len(r.files) == 0 || !r.admitted && refused(r.failure) {
		return nil, r.failure
	}
	slices.Sort(r.Missing)
	if len(r.Missing) > 0 {
		r.files["missing.txt"] = []byte(strings.Join(r.Missing, "\n") + "\n")
	}
	return r, ctx.Err()
}

// diagnose adds doctor's findings, and returns each node's URL by name. If no node reports the members, the client's servers stand in.
func (r *Report) diagnose(ctx context.Context, c *api.Client) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	nodes := map[string]string{}
	var findings []byte
	facts, err := doctor.Gather(ctx, c, doctor.StuckAfter)
	if facts != nil {
		for _, n := range facts.Nodes {
			nodes[n.ID] = n.URL
		}
		for _, s := range facts.Subscriptions {
			if s.State != nil { // after the colon, an endpoint's response may repeat a payload
				s.State.LastError, _, _ = strings.Cut(s.State.LastError, ":")
			}
		}
		findings, err = json.MarshalIndent(doctor.Diagnose(facts), "", "  ")
	}
	r.add("doctor.json", findings, err)
	if len(nodes) == 0 {
		for i, base := range c.Servers() {
			nodes[fmt.Sprint("server-", i+1)] = base
		}
	}
	return nodes
}

func refused(err error) bool {
	return errors.Is(err, errs.Of(errs.Forbidden)) || errors.Is(err, errs.Of(errs.Unauthorized))
}

func (r *Report) add(file string, data []byte, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		r.files[file], r.admitted = data, r.admitted || strings.HasSuffix(file, ".pprof")
		return
	}
	r.Missing = append(r.Missing, fmt.Sprintf("%s: %v", file, err))
	if r.failure == nil || refused(err) {
		r.failure = err
	}
}

// WriteZip writes the archive.
func (r *Report) WriteZip(w io.Writer) error {
	archive := zip.NewWriter(w)
	for _, name := range slices.Sorted(maps.Keys(r.files)) {
		f, err := archive.CreateHeader(&zip.FileHeader{Name: "tercet-debug/" + name, Method: zip.Deflate, Modified: time.Now()})
		if err == nil {
			_, err = f.Write(r.files[name])
		}
		if err != nil {
			return err
		}
	}
	return archive.Close()
}
