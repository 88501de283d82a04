// Package declared stores what manifests have declared about topics and groups. With that, `tercet apply` resets the settings
// that a manifest no longer has, and a node keeps a renamed worker from running finished messages again.
package declared

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

// keyPrefix begins the key of each source's document. They are in push.Table, which cells copy and restore, and sort after
// its other keys. Package push skips them, because they are compressed.
const keyPrefix = "~declared/"

// readAll returns the declarations of all sources.
func readAll(read documents.Query) (all []wire.Declaration, _ error) {
	for q := (query.Documents{Table: push.Table, After: keyPrefix, Max: query.PageMax}); ; {
		a, err := query.With(read, q)
		if err != nil {
			return nil, err
		}
		for _, doc := range a.Documents {
			q.After = doc.Key
			if strings.HasPrefix(doc.Key, keyPrefix) {
				own, err := decode(doc.Value)
				if err != nil {
					return nil, err
				}
				all = append(all, own...)
			}
		}
		if !a.More || len(a.Documents) == 0 {
			return all, nil
		}
	}
}

// replace stores declarations of one source in place of those that it has for their topics.
func (r *Registry) replace(ctx context.Context, source string, changed []wire.Declaration) error {
	topics := map[string]bool{}
	for _, d := range changed {
		topics[d.Topic] = true
	}
	for { // until ctx ends; after a conflict, another write has succeeded
		write := proto.Document{Table: push.Table, Key: keyPrefix + source, IfAbsent: true}
		stored, err := documents.Read(documents.Linearizable(ctx, r.cluster), write.Table, write.Key)
		var own []wire.Declaration
		if len(stored) > 0 {
			write.IfAbsent, write.IfRevision = false, stored[0].Revision
			own, err = decode(stored[0].Value)
		}
		if err != nil {
			return err
		}
		own = append(slices.DeleteFunc(own, func(d wire.Declaration) bool { return topics[d.Topic] }), changed...)
		own = slices.DeleteFunc(own, func(d wire.Declaration) bool { return d.Empty() })
		write.Delete = len(own) == 0
		if !write.Delete {
			write.Value, err = encode(own)
		}
		if err != nil || write.Delete && write.IfAbsent {
			return err
		}
		reply, err := r.cluster.Propose(ctx, raft.Proposal{Command: write.AppendTo(nil)})
		switch {
		case err != nil, reply.Code == errs.OK:
			return err
		case reply.Code != errs.Conflict && reply.Code != errs.NotFound:
			return errs.Of(reply.Code)
		}
	}
}

func encode(own []wire.Declaration) ([]byte, error) {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	if err := errors.Join(json.NewEncoder(w).Encode(own), w.Close()); err != nil {
		return nil, errs.Of(errs.Internal).With(err)
	}
	if b.Len() > limits.DocumentBytesMax {
		return nil, errs.New(errs.MessageTooLarge, "the source's topics and groups exceed %d compressed bytes; split its manifest", limits.DocumentBytesMax)
	}
	return b.Bytes(), nil
}

func decode(value []byte) (own []wire.Declaration, _ error) {
	in, err := gzip.NewReader(bytes.NewReader(value))
	if err == nil {
		err = json.NewDecoder(in).Decode(&own)
	}
	return own, err
}
