package engine

import (
	"bytes"
	"testing"

	"tercet.dev/tercet/engine/kv"
)

func TestTransactionReadsNoOutdatedCachedRow(t *testing.T) {
	l := openLevel5Log(t)
	get := func(txn *Transaction) string {
		reply, _ := txn.Call(0, kv.Lookup([]byte("get")), bytes.Fields([]byte("get k")))
		return string(reply.Bytes)
	}
	l.apply(callOf("set k 1"))
	txn := l.e.BeginTransaction(l.now)
	want(t, "the first read", get(txn), "1")
	txn.Skip()
	l.apply(callOf("set k 2"))
	want(t, "the next request", get(txn), "2")
	l.apply(callOf("set k 3"))
	get(txn)
	want(t, "a change during a request is a conflict", txn.Conflict(), true)
	txn.Close()

	txn = l.e.BeginTransaction(l.now)
	defer txn.Close()
	want(t, "the next transaction", get(txn), "3")
}
