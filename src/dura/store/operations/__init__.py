"""What workers, applications and operators ask of a store, one subject per module. Each begins with its rules."""
