package access

import (
	"bytes"
	"slices"

	"tercet.dev/tercet/engine"
)

// A Table is the documents of a replicated table of tokens or users.
type Table []engine.StoredDocument

// ReadTable reads a table, a page at a time.
func ReadTable(query func(engine.Query) (engine.Answer, error), name string) (t Table, _ error) {
	for q := (engine.Query{Kind: engine.QueryDocuments, Table: name, Max: 1000}); ; q.After = t[len(t)-1].Key {
		a, err := query(q)
		if err != nil {
			return nil, err
		}
		if t = append(t, a.Documents...); !a.More || len(a.Documents) == 0 {
			return t, nil
		}
	}
}

// Equal reports whether two tables have the same keys and values.
func (t Table) Equal(other Table) bool {
	return slices.EqualFunc(t, other, func(a, b engine.StoredDocument) bool {
		return a.Key == b.Key && bytes.Equal(a.Value, b.Value)
	})
}
