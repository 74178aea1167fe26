"""What pools and applications declare to the store."""
