package kv

import "sync"

// workspace is the memory that a command needs only while it runs. No row and no reply may refer to it.
type workspace struct {
	// objects are the first that the command opens, and opened counts those in use.
	objects [6]object
	opened  int
	// space caches the result of spaceOf.
	space []byte
	// arena[:used] has been given out by temp.
	arena [16 << 10]byte
	used  int
	// edits is for the first tree that stages a few edits, and editsTaken is set once that has it.
	edits      [8]keyEdit
	editsTaken bool
}

var workspaces = sync.Pool{New: func() any { return new(workspace) }}

// closeObjects ends the use of all open objects, so that their memory serves the next ones.
func (w *workspace) closeObjects() {
	for i := range w.opened {
		w.objects[i] = object{row: w.objects[i].row}
	}
	w.opened = 0
}

func (w *workspace) release() {
	w.closeObjects()
	if w.editsTaken {
		clear(w.edits[:])
	}
	w.space, w.used, w.editsTaken = w.space[:0], 0, false
	workspaces.Put(w)
}

// temp returns an empty slice with room for n bytes, which is valid until the command ends.
func (w *workspace) temp(n int) []byte {
	if n > len(w.arena)-w.used {
		return make([]byte, 0, n)
	}
	w.used += n
	return w.arena[w.used-n : w.used-n : w.used]
}

// newObject returns an object that is valid until the command ends. Its row may be a buffer of an earlier command.
func (w *workspace) newObject() *object {
	if w.opened == len(w.objects) {
		return new(object)
	}
	w.opened++
	return &w.objects[w.opened-1]
}

// newEdits returns an empty slice with room for n edits, which is valid until the command ends.
func (w *workspace) newEdits(n int) []keyEdit {
	if w.editsTaken || n > len(w.edits) {
		return make([]keyEdit, 0, n)
	}
	w.editsTaken = true
	return w.edits[:0]
}
