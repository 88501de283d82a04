package store

// sharedNameBytes is the length above which sharing a name saves memory.
const sharedNameBytes = 64

// Names lets a loaded state share the names of the topics and groups that it replaces. Callers such as the console still hold those, so
// they would be in memory twice.
type Names map[string]string

// Add offers a name.
func (n Names) Add(name string) {
	if len(name) > sharedNameBytes {
		n[name] = name
	}
}

// Share returns a string equal to name.
func (n Names) Share(name string) string {
	if old, ok := n[name]; ok {
		return old
	}
	return name
}
