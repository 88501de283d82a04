// Package speculation runs scripts and large commands on the leader before they are proposed, with their key writes kept in a private layer
// and on copies of the streams that they use.
//
// It changes no replicated state. It produces commands with the effects and the conditions under which they hold, and package apply checks
// those conditions on every replica. A speculation takes the engine's lock for one row or one stream command at a time, and ends with a
// conflict if an entry changes what it has read.
package speculation
