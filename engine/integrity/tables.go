package integrity

// TableWatcher is implemented by Peers whose node can rebuild its store later. The engine then keeps
// running when only a compaction has met a damaged table.
type TableWatcher interface {
	// TableDamaged reports such a table. It must not block.
	TableDamaged()
}
