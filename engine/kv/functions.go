package kv

import (
	"bytes"

	"tercet.dev/tercet/engine/feature"
)

// rowFunctions begins the rows of function libraries. They belong to no database, so a flush keeps them.
const rowFunctions = 'f'

// These commands give the script runner a map in which to store libraries. They are not in the table, so
// only a Transaction can run them. Transactions commit one at a time, so these rows have no conflicts.
var (
	// FunctionsGet takes a name, and returns its value or null.
	FunctionsGet = &Command{Level: feature.Level6, Run: getFunctionRow}
	// FunctionsList takes a prefix, and returns the values under it in the order of their names.
	FunctionsList = &Command{Level: feature.Level6, Run: listFunctionRows}
	// FunctionsAdd takes a name and a value.
	FunctionsAdd = &Command{Level: feature.Level6, Run: setFunctionRow, Flags: "write denyoom"}
	// FunctionsUpdate is FunctionsAdd for a write that may run on a full disk. An empty value deletes.
	FunctionsUpdate = &Command{Level: feature.Level6, Run: setFunctionRow, Flags: "write"}
)

func (k *Keyspace) functionRow(name []byte) []byte {
	return append(k.rowIn(nil, rowFunctions, len(name)), name...)
}

func getFunctionRow(k *Keyspace, args [][]byte) Value {
	if row := k.get(k.functionRow(args[1])); row != nil {
		return Bulk(row)
	}
	return Null
}

func listFunctionRows(k *Keyspace, args [][]byte) Value {
	var values []Value
	prefix := k.functionRow(args[1])
	check(k.Rows.Scan(prefix, PrefixEnd(prefix), func(_, value []byte) bool {
		values = append(values, k.bulk(bytes.Clone(value)))
		return true
	}))
	return Array(values)
}

func setFunctionRow(k *Keyspace, args [][]byte) Value {
	if row := k.functionRow(args[1]); len(args[2]) == 0 {
		k.delete(row)
	} else {
		k.set(row, bytes.Clone(args[2]))
	}
	k.OnChange(Databases, nil, KindNone) // a write, but to no database
	return OK
}
