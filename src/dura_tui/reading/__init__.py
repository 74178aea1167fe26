"""Reading the open stores, on threads that post what they find to the app."""
