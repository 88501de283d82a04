package proto

import (
	"encoding/json"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/proto/seal"
)

// The layouts of Query and Answer are fixed by the releases. Typed fields that they lack travel in Query.Table, Query.Key,
// Answer.Last and Answer.More, and only this file knows how.

func packQuery(q Query) Query {
	switch {
	case q.Inventory != nil:
		q.Key = jsonText(*q.Inventory)
	case q.Seal.ForOrigins:
		q.Table, q.Key = seal.OriginsTable, seal.EncodeOrigins(q.Seal.Origins)
	default:
		q.Key = seal.EncodeKeys(q.Seal.Keys)
	}
	return q
}

func unpackQuery(q *Query) (err error) {
	switch {
	case (q.Kind == QueryDeployments || q.Kind == QueryOverlap) && q.Key != "":
		q.Inventory, err = fromJSON[inventory.Request](q.Key)
	case q.Kind == QuerySeal && q.Table == seal.OriginsTable:
		q.Seal = &seal.Request{ForOrigins: true}
		q.Seal.Origins, err = seal.DecodeOrigins(q.Key)
	case q.Kind == QuerySeal && q.Key != "":
		q.Seal = new(seal.Request)
		q.Seal.Keys, err = seal.DecodeKeys(q.Key)
	default:
		return nil
	}
	q.Table, q.Key = "", ""
	return err
}

func packAnswer(a Answer) Answer {
	switch {
	case a.Seal != nil:
		a.Last, a.More = a.Seal.Encode()
	case a.Inventory != nil:
		a.Last = jsonText(*a.Inventory)
	default:
		marks := make([]byte, len(a.Restorable))
		for i, restorable := range a.Restorable {
			if restorable {
				marks[i] = 1
			}
		}
		a.Last = string(marks)
	}
	return a
}

func unpackAnswer(q *Query, a *Answer) (err error) {
	switch q.Kind {
	case QuerySeal:
		a.Seal, err = seal.DecodeState(a.Last, a.More, q.Group)
		a.More = false
	case QueryDeployments, QueryOverlap:
		a.Inventory, err = fromJSON[inventory.Page](a.Last)
	case QueryBacklogs:
		if len(a.Last) != len(a.Groups) {
			return ErrMalformed
		}
		for _, mark := range []byte(a.Last) {
			a.Restorable = append(a.Restorable, mark == 1)
		}
	default:
		return nil
	}
	a.Last = ""
	return err
}

func jsonText(v any) string {
	text, _ := json.Marshal(v) // plain data
	return string(text)
}

func fromJSON[T any](text string) (*T, error) {
	v := new(T)
	return v, json.Unmarshal([]byte(text), v)
}
