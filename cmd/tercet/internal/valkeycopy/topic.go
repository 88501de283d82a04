package valkeycopy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A Tercet stream is a topic, and has state that no copy holds. At the source that state is
// reported, and at the destination it protects the stream from Replace and Delete.

// publishedOverHTTP reports whether an entry, its ID first, has the fields of an HTTP message.
func publishedOverHTTP(entry []string) bool {
	return len(entry) >= 5 && entry[1] == "body" && entry[3] == "content-type"
}

// inspect reports the settings and messages that TERCET GETSTREAM or GETGROUP shows.
func (r *reader) inspect(ctx context.Context, of, name string, args ...string) error {
	if !r.tercet || r.leftOut == nil {
		return nil
	}
	fields, err := r.do(ctx, r.key, name, args...).AsMap()
	for _, field := range slices.Sorted(maps.Keys(fields)) {
		switch value := info(fields).text(field); {
		case value == "" || value == "0" || value == "default" && field == "park" || value == "no" && field != "park":
		case field == "delayed":
			r.leftOut(value + " delayed messages")
		case field == "parked":
			r.leftOut(value + " dead letters" + of)
		default:
			r.leftOut("the setting " + field + " " + value + of)
		}
	}
	return err
}

var errProtected = errors.New("--force discards what only Tercet stores")

// checkDiscard returns errProtected if overwriting or deleting a key would lose such state. It counts a stream that is
// foreign, as opposed to this run's own copy.
func (c *copier) checkDiscard(ctx context.Context, db *database, key string, foreign bool) error {
	if !db.to.tercet {
		return nil
	}
	if kind, err := db.to.do(ctx, key, "TYPE").ToString(); err != nil || kind != "stream" {
		return err
	}
	if !c.Force {
		var lost []string
		r := c.reader(db, db.to, key, func(element) error { return nil })
		r.leftOut = func(what string) { lost = append(lost, what) }
		if _, err := r.read(ctx); errors.Is(err, errUnsupported) {
			lost = append(lost, "a large HTTP message")
		} else if err != nil {
			return err
		}
		if len(lost) > 0 {
			c.update(func() { c.protected = true })
			return fmt.Errorf("the destination would lose %s; %w", strings.Join(lost, "; "), errProtected)
		}
	}
	if foreign {
		c.update(func() { c.report.Discarded++ })
	}
	return nil
}

// checkProtected fails if checkDiscard has kept a key.
func (c *copier) checkProtected() error {
	if c.protected {
		return fmt.Errorf("some of the destination's topics were kept: --match can leave them out, and %w", errProtected)
	}
	return nil
}
