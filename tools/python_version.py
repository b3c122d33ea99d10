"""Print this interpreter's version: 3.14, or 3.14t for a free-threaded build."""

import sys
import sysconfig

suffix = "t" if sysconfig.get_config_var("Py_GIL_DISABLED") else ""
print(f"{sys.version_info[0]}.{sys.version_info[1]}{suffix}")
