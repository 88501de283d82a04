package limits

// Limits on Valkey commands, scripts and transactions, from feature level 4.
const (
	// TransactionBytesMax bounds a command, a script's arguments or a transaction, and likewise its reply.
	TransactionBytesMax = 320 << 20
	// CommandArgumentsMax bounds the arguments of a command.
	CommandArgumentsMax = 1 << 22
	// TransactionRowBytesMax bounds the stored rows that a command, script or transaction changes, and from feature
	// level 5 its stream commands. Each counts about 100 bytes more.
	TransactionRowBytesMax = 768 << 20
	// TransactionStreamBytesMax bounds the names of the existing streams that a script uses, or a
	// transaction that is too large for one apply step. At feature level 4 it also bounds its stream commands.
	TransactionStreamBytesMax = 3 << 20
	// TransactionLargeEntriesMax bounds the entries that such a script or transaction adds to streams beyond TransactionStreamBytesMax,
	// at feature level 4.
	TransactionLargeEntriesMax = 16
	// CommandWorkMax bounds the work of a Valkey command, which is counted as the bytes it reads plus fixed amounts per row and element.
	CommandWorkMax = 2 << 30
	// TransactionWorkMax bounds the work of all commands of a script or transaction. The first 16 KiB of each are not counted.
	TransactionWorkMax = 8 << 30
	// StepWorkMax bounds the work of a command or transaction that runs under the engine's lock. Larger writes run on the leader alone, and
	// larger reads on a snapshot. A log entry takes no more of them once it has done this much.
	StepWorkMax = 4 << 20
	// PendingPerReadMax bounds the entries that XPENDING lists in a script or transaction.
	PendingPerReadMax = 1 << 16
	// DeliveryEntriesMax bounds the entries that one step of an XREADGROUP or XCLAIM delivers, from feature level 7.
	DeliveryEntriesMax = 100_000
	// TrimAckedMax bounds the entries that a trim with ACKED and without ~ examines, from feature level 5.
	TrimAckedMax = 1_000_000
	// WatchDeletionsMax bounds the deleted keys that are remembered from feature level 5. After more
	// deletions, a transaction that has watched a missing key fails with an error.
	WatchDeletionsMax = 1 << 18
	// WatchFlushedKeysMax is the same limit for one flush of the watched key's database.
	WatchFlushedKeysMax = 4096
)
