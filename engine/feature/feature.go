// Package feature names the feature levels.
//
// A cluster's level is replicated state, raised by a log entry (tercet cluster finalize) once every member supports it.
// Behaviour that an older node would apply, hash or store differently starts at a new level, so that nodes of two
// releases agree and a replay repeats the past. DESIGN.md lists the rules of the older levels.
package feature

const (
	// Level2 is the highest level of release 0.1.0.
	Level2 = 2
	// Level3 is the highest level of release 0.2.0.
	Level3 = 3
	// Level4 is the highest level of release 0.3.0.
	Level4 = 4
	// Level5 is the highest level of release 0.4.0.
	Level5 = 5
	// Level6 is the highest level of release 0.5.0.
	Level6 = 6
	// Level7 is the highest level of release 0.6.0.
	Level7 = 7
	// Level8 is the highest level of releases 0.7.0 and 0.8.0.
	Level8 = 8
	// Level9 is the highest level of releases 0.9.0 to 0.11.0.
	Level9 = 9
	// Level10 is the highest level of release 0.12.0.
	Level10 = 10
	// Level11 has not been released. New replicated behaviour goes here.
	Level11 = 11

	// Oldest is the lowest level at which a cluster serves. A leader raises a lower one first, so the lower levels
	// only replay stored logs, and only the engine may name them.
	Oldest = Level9
	// Max is the highest level that this build supports.
	Max = Level11
)
