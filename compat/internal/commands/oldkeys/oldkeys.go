// Package oldkeys builds the key commands of clusters below feature level 3, which have an engine kind
// each and only database 0. From that level on, the rows of engine/kv are the only implementation.
package oldkeys

import (
	"errors"
	"slices"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/internal/limits"
)

// Builder takes arguments of the right number, with qualified keys. The text of an error is the reply.
type Builder func(args [][]byte) (operation.Op, error)

var builders = map[string]Builder{
	"copy":            buildCopy,
	"dbsize":          buildDBSize,
	"del":             buildDel,
	"exists":          buildExists,
	"expire":          buildExpire("expire", false, true),
	"expireat":        buildExpire("expireat", true, true),
	"expiretime":      buildTTL(true, true),
	"flushall":        buildFlush,
	"flushdb":         buildFlush,
	"get":             buildGet,
	"getdel":          buildGetDel,
	"memory|usage":    buildMemoryUsage,
	"object|encoding": buildObject("encoding"),
	"object|freq":     buildObject("freq"),
	"object|idletime": buildObject("idletime"),
	"object|refcount": buildObject("refcount"),
	"persist":         buildPersist,
	"pexpire":         buildExpire("pexpire", false, false),
	"pexpireat":       buildExpire("pexpireat", true, false),
	"pexpiretime":     buildTTL(true, false),
	"pttl":            buildTTL(false, false),
	"rename":          buildRename(false),
	"renamenx":        buildRename(true),
	"set":             buildSet,
	"touch":           buildExists,
	"ttl":             buildTTL(false, true),
	"type":            buildType,
	"unlink":          buildDel,
}

// listers build the commands that show only the keys which a user may read.
var listers = map[string]func(*acl.User, [][]byte) (operation.Op, error){
	"keys": buildKeys, "randomkey": buildRandomKey, "scan": buildScan,
}

// Has reports whether a command exists below feature level 3.
func Has(name string) bool { return builders[name] != nil || listers[name] != nil }

// Build builds a command for which Has is true.
func Build(spec *command.Spec, user *acl.User, args [][]byte) (operation.Op, error) {
	if list := listers[spec.Name]; list != nil {
		return list(user, args)
	}
	return builders[spec.Name](argv.Qualify(0, args, spec.Keys(nil, args)))
}

// DependsOnLevel reports whether Build would be wrong on a cluster that has just reached level 3. For
// other commands a node need not ask the leader for the level.
func DependsOnLevel(spec *command.Spec, args [][]byte) bool {
	hasOption := func(name string) bool {
		return slices.ContainsFunc(args[3:], func(a []byte) bool { return command.Is(a, name) })
	}
	switch spec.Name {
	case "set":
		return len(args[2]) > limits.ValueBytesMax || hasOption("ifeq")
	case "copy":
		return hasOption("db")
	}
	return spec.Name == "flushdb" || spec.Parent != nil
}

func fail(text string) (operation.Op, error) { return operation.Op{}, errors.New(text) }
