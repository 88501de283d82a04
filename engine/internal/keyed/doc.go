// Package keyed chooses the next message of a group that is ordered, fair or limited per message key.
//
// Its index is a local cache of replicated state: the log below the group's horizon, the unsettled set and the keys' turns. It can be
// dropped and rebuilt at any time without changing a result.
package keyed
