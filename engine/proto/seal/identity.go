package seal

// IdentityTable and IdentityKey name the document with a cell's private key. A cluster without it
// is in no installation.
const IdentityTable, IdentityKey = "cell-identity", "self"

// TakeoversTable has a document for each restore or forced recovery, under the new cluster ID. Its
// value is the last index that the former cluster is known to have committed, in decimal.
const TakeoversTable = "takeovers"
