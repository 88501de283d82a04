package valkeycopy

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/valkey-io/valkey-go"
)

// Libraries is the part of a Report about function libraries.
type Libraries struct {
	// Source counts the source's libraries.
	Source int `json:"source"`
	// These have names. Unequal ones are missing or different on a shard of the destination, and Extra
	// ones are only there.
	Copied  []string `json:"copied,omitempty"`
	Deleted []string `json:"deleted,omitempty"`
	Unequal []string `json:"unequal,omitempty"`
	Extra   []string `json:"extra,omitempty"`
}

// sources has the source code of libraries by name.
type sources map[string]string

func (s sources) names() []string { return slices.Sorted(maps.Keys(s)) }

func addName(names *[]string, name string) {
	if i, found := slices.BinarySearch(*names, name); !found {
		*names = slices.Insert(*names, i, name)
	}
}

func function(ctx context.Context, shard valkey.DedicatedClient, args ...string) valkey.ValkeyResult {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	return shard.Do(ctx, shard.B().Arbitrary("FUNCTION").Args(args...).Build())
}

func listLibraries(ctx context.Context, shard valkey.DedicatedClient) (sources, error) {
	list, err := function(ctx, shard, "LIST", "WITHCODE").ToArray()
	found := sources{}
	for _, entry := range list {
		fields, err := entry.AsMap()
		if err != nil {
			return nil, err
		}
		found[info(fields).text("library_name")] = info(fields).text("library_code")
	}
	return found, err
}

// declined reports whether a server has refused for good, as one without functions does.
func declined(err error) bool { return isRefusal(err) && !Unavailable(err) }

func (c *copier) warnf(format string, args ...any) {
	if c.Warn != nil {
		c.Warn(fmt.Sprintf(format, args...))
	}
}

// copyLibraries copies the libraries of all the source's shards to each of the destination's, and
// compares them.
func (c *copier) copyLibraries(ctx context.Context, db *database) error {
	want, report := sources{}, &c.report.Libraries
	err := retry(ctx, func() error {
		return db.from.eachShard(ctx, c.Match, func(shard valkey.DedicatedClient) error {
			found, err := listLibraries(ctx, shard)
			for name, code := range found {
				if other, ok := want[name]; ok && other != code {
					return fmt.Errorf("library %q differs between shards: load one version on all, or leave libraries out with --match '*'", name)
				}
				want[name] = code
			}
			return err
		})
	})
	switch {
	case c.Match != "":
		if len(want) > 0 {
			c.warnf("--match leaves out the source's function libraries: %q", want.names())
		}
		return nil
	case isUnknownCommand(err):
		return nil
	case declined(err):
		c.warnf("any function libraries are left out: %v", err)
		return nil
	case err != nil:
		return err
	}
	report.Source = len(want)
	err = retry(ctx, func() error {
		report.Unequal, report.Extra = nil, nil
		return db.to.eachShard(ctx, "", func(shard valkey.DedicatedClient) error { return c.reconcileLibraries(ctx, shard, want) })
	})
	if !declined(err) {
		return err
	}
	report.Unequal = want.names()
	if len(want) > 0 {
		c.warnf("function libraries not copied: %v", err)
	}
	return nil
}

// reconcileLibraries repeats its pass while that changes something, because a function that has moved
// to another library can be loaded only after its old library is replaced. The last pass is the comparison.
func (c *copier) reconcileLibraries(ctx context.Context, shard valkey.DedicatedClient, want sources) error {
	report := &c.report.Libraries
	// Libraries serve all databases, and an empty source may be the wrong one.
	deletes := c.Delete && !c.OneDatabase && (len(want) > 0 || c.Force)
	written := map[string]bool{}
	for {
		have, err := listLibraries(ctx, shard)
		if err != nil {
			return err
		}
		differing := maps.Clone(have)
		maps.Copy(differing, want)
		maps.DeleteFunc(differing, func(name, _ string) bool { return have[name] == want[name] })
		before, refusals := len(written), map[string]error{}
		for _, name := range differing.names() {
			args, done := []string{"LOAD", want[name]}, &report.Copied
			switch {
			case c.VerifyOnly || written[name] || want[name] == "" && !deletes:
				continue
			case want[name] == "":
				args, done = []string{"DELETE", name}, &report.Deleted
			case c.Replace:
				args = []string{"LOAD", "REPLACE", want[name]}
			}
			refusals[name] = function(ctx, shard, args...).Error()
			if refusals[name] == nil {
				written[name] = true
				addName(done, name)
			} else if !declined(refusals[name]) {
				return refusals[name]
			}
		}
		if len(written) > before {
			continue
		}
		for _, name := range differing.names() {
			if refusals[name] != nil {
				c.warnf("library %q: %v", name, refusals[name])
			}
			if want[name] == "" {
				addName(&report.Extra, name)
			} else {
				addName(&report.Unequal, name)
			}
		}
		return nil
	}
}
